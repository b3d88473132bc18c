"""An mdBook preprocessor that places the pages of the crates inside the book.

Pages link to each other's files, so that the links work on a Git host. Some of these files are
outside the book's directory, and mdBook would write their HTML outside its output directory.
"""

import json
import posixpath
import re
import sys
from typing import Any

# Prefixes of paths in the repository, and their replacements in the book.
PLACES = {
    "docs/README.md": "index.md",
    "docs/": "",
    "recipes/src/guide/": "guide/",
    "client/README.md": "guide/client.md",
    "client/cli/README.md": "manual/shell.md",
    "server/packaging/README.md": "manual/packaging.md",
}
LINK = re.compile(r"(?<=\]\()[\w./-]+(?=[#)])")


def in_book(path: str) -> str:
    """Returns the place in the book of a path that is relative to `docs`."""
    path = posixpath.normpath(posixpath.join("docs", path))
    for prefix, place in PLACES.items():
        if path.startswith(prefix):
            return place + path.removeprefix(prefix)
    sys.exit(f"{path} is not in the book")


def relink(source: str, content: str) -> str:
    """Updates the links of the page `source`."""

    def moved(link: re.Match[str]) -> str:
        target = in_book(posixpath.join(posixpath.dirname(source), link[0]))
        return posixpath.relpath(target, posixpath.dirname(in_book(source)) or ".")

    return LINK.sub(moved, content)


def relocate(items: list[Any]) -> None:
    """Moves the chapters to their places, and updates their links."""
    for item in items:
        if "Chapter" not in item:
            continue
        chapter = item["Chapter"]
        chapter["path"] = in_book(chapter["source_path"])
        chapter["content"] = relink(chapter["source_path"], chapter["content"])
        relocate(chapter["sub_items"])


def main() -> None:
    # mdBook first runs `guide.py supports RENDERER`, and takes success for a yes.
    if sys.argv[1:2] == ["supports"]:
        return
    _context, book = json.load(sys.stdin)
    relocate(book["items"])
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
