"""An mdBook preprocessor that places the guide of the recipes crate inside the book.

Pages link to the guide's own files, so that the links work on a Git host. These files are outside
the book's directory, and mdBook would write their HTML outside its output directory.
"""

import json
import sys
from typing import Any

SOURCE = "../recipes/src/guide/"
IN_BOOK = "guide/"


def relocate(items: list[Any]) -> None:
    """Moves the guide's chapters to `IN_BOOK`, and updates the links to them."""
    for item in items:
        if "Chapter" not in item:
            continue
        chapter = item["Chapter"]
        chapter["path"] = chapter["path"].replace(SOURCE, IN_BOOK)
        chapter["content"] = chapter["content"].replace(SOURCE, IN_BOOK)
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
