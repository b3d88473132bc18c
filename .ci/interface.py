#!/usr/bin/env python3
"""Checks that the libraries still have the public API of earlier releases.

`.ci/interface.py` fails if an entry of `.ci/interface/CRATE.txt` is missing from the API, unless
`.ci/interface/breaks.txt` lists it. It also fails if the API has an item that is not recorded, because
nothing would protect that item. `.ci/interface.py --update` records new entries and removes those in
`breaks.txt`; run it with each addition to the API.

It reads rustdoc's JSON output, whose format depends on the toolchain version.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LISTS = ROOT / ".ci" / "interface"
CRATES = ["quorate-proto", "quorate-client", "quorate-recipes", "quorate-server", "quorate-simulation"]
# The package and library name of an internal crate, whose items count where another re-exports them.
INTERNAL_PACKAGE, INTERNAL_LIBRARY = "quorate-zab", "zab"
# Every other feature is part of the stable API, so a new feature is checked by default.
PRIVATE_FEATURES = {
    "quorate-proto/dial",
    "quorate-proto/key-stores",
    "quorate-client/simulation",
    "quorate-recipes/simulation",
}
# These are hidden from the documentation, but programs of earlier releases may use them.
HIDDEN_BUT_STABLE = {f"::quorate_server::{module}" for module in ("session", "storage", "tree", "txn")}


def public_features() -> list[str]:
    """Returns the public features of all crates, in the form `CRATE/FEATURE`."""
    command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
    metadata = json.loads(subprocess.check_output(command, cwd=ROOT))
    features = set()
    for package in metadata["packages"]:
        if package["name"] in CRATES:
            features.update(f"{package['name']}/{feature}" for feature in package["features"])
    return sorted(features - PRIVATE_FEATURES)


def document():
    """Runs rustdoc once for all crates, so that they share one build of their dependencies."""
    command = ["cargo", "doc", "--locked", "--quiet", "--lib", "--no-deps"]
    command += [f"--features={feature}" for feature in public_features()]
    command += [f"--package={crate}" for crate in [*CRATES, INTERNAL_PACKAGE]]
    flags = "-Z unstable-options --output-format json --document-hidden-items"
    json_output = {"RUSTDOC": str(ROOT / ".ci" / "rustdoc-unstable"), "RUSTDOCFLAGS": flags}
    subprocess.run(command, cwd=ROOT, env={**os.environ, **json_output}, check=True)


def documented(crate):
    """Returns the interface of a crate as rustdoc describes it."""
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    return json.loads((target / "doc" / f"{crate.replace('-', '_')}.json").read_text())


def only(tagged):
    """Returns the variant name and the payload of a serialized enum."""
    ((name, content),) = tagged.items()
    return name, content


def type_name(of):
    """Formats a type in Rust syntax, with only the last segment of each path."""
    if of is None:
        return "()"
    if isinstance(of, str):
        return of
    kind, inner = only(of)
    match kind:
        case "resolved_path":
            return path_name(inner)
        case "generic" | "primitive":
            return inner
        case "tuple":
            return f"({', '.join(map(type_name, inner))})"
        case "slice":
            return f"[{type_name(inner)}]"
        case "array":
            return f"[{type_name(inner['type'])}; {inner['len']}]"
        case "impl_trait":
            return f"impl {bounds(inner)}"
        case "borrowed_ref":
            lifetime = f"{inner['lifetime']} " if inner.get("lifetime") else ""
            mutable = "mut " if inner["is_mutable"] else ""
            return f"&{lifetime}{mutable}{type_name(inner['type'])}"
        case "raw_pointer":
            return f"*{'mut' if inner['is_mutable'] else 'const'} {type_name(inner['type'])}"
        case "qualified_path":
            owner, trait = type_name(inner["self_type"]), inner.get("trait")
            if trait and trait.get("path"):
                owner = f"<{owner} as {path_name(trait)}>"
            return f"{owner}::{inner['name']}"
        case "dyn_trait":
            parts = [path_name(part["trait"]) for part in inner["traits"]]
            return "dyn " + " + ".join(parts + [inner["lifetime"]] * bool(inner.get("lifetime")))
        case "function_pointer":
            return f"fn{signature(inner['sig'])}"
        case _:
            return kind


def path_name(path):
    name = path.get("path") or path.get("name") or ""
    return name.split("::")[-1] + arguments(path.get("args"))


def arguments(of):
    """Formats the generic arguments of a path."""
    if not of:
        return ""
    kind, inner = only(of)
    if kind == "parenthesized":
        output = f" -> {type_name(inner['output'])}" if inner["output"] else ""
        return f"({', '.join(map(type_name, inner['inputs']))}){output}"
    written = []
    for argument in inner["args"]:
        if isinstance(argument, str):
            written.append(argument)
            continue
        kind, value = only(argument)
        is_text = kind == "type" or isinstance(value, str)
        written.append(type_name(value) if is_text else str(value.get("expr")))
    for constraint in inner["constraints"]:
        kind, value = only(constraint["binding"])
        if kind == "constraint":
            written.append(f"{constraint['name']}: {bounds(value)}")
        else:
            written.append(f"{constraint['name']} = {type_name(value['type'])}")
    return f"<{', '.join(written)}>" if written else ""


def bounds(of):
    written = []
    for bound in of:
        kind, inner = (bound, None) if isinstance(bound, str) else only(bound)
        match kind:
            case "trait_bound":
                maybe = "?" if inner["modifier"] == "maybe" else ""
                written.append(maybe + path_name(inner["trait"]))
            case "use":
                written.append("use<..>")
            case _:
                written.append(inner or kind)
    return " + ".join(sorted(written))


def generics(of):
    """Returns the generic parameters and the where clause."""
    parameters, conditions = [], []
    for parameter in of["params"]:
        kind, inner = only(parameter["kind"])
        name = parameter["name"]
        if kind == "const":
            name = f"const {name}"
        elif kind == "type":
            if inner.get("is_synthetic"):
                continue
            name += f": {bounds(inner['bounds'])}" if inner["bounds"] else ""
            name += f" = {type_name(inner['default'])}" if inner.get("default") else ""
        parameters.append(name)
    for condition in of["where_predicates"]:
        kind, inner = only(condition)
        if kind == "bound_predicate":
            conditions.append(f"{type_name(inner['type'])}: {bounds(inner['bounds'])}")
        else:
            conditions.append("eq" if kind == "eq_predicate" else inner["lifetime"])
    parameters = f"<{', '.join(parameters)}>" if parameters else ""
    return parameters, f" where {', '.join(conditions)}" if conditions else ""


def signature(of):
    inputs = [("self: " if name == "self" else "") + type_name(kind) for name, kind in of["inputs"]]
    output = f" -> {type_name(of['output'])}" if of["output"] else ""
    return f"({', '.join(inputs)}){output}"


class Interface:
    """The lines of a crate's public interface."""

    def __init__(self, documented):
        self.items = documented["index"]
        self.paths = documented["paths"]
        self.lines = set()
        root = self.item(documented["root"])
        self.add(root, "", root["name"], frozenset())

    def add_internal(self, path: list[str], parent: str, name: str) -> None:
        """Adds the item of the internal crate that is defined at `path`."""
        internal = Interface(documented(INTERNAL_LIBRARY))
        internal.lines = self.lines
        (id,) = (id for id, summary in internal.paths.items() if summary["path"] == path)
        internal.add(internal.item(id), parent, name, frozenset())

    def item(self, id):
        """Returns an item of this crate, unless it is hidden."""
        item = self.items.get(str(id))
        return None if item is None or self.is_hidden(id) else item

    def is_hidden(self, id: int) -> bool:
        path = self.paths.get(str(id), {}).get("path", [])
        is_stable = "::".join(["", *path]) in HIDDEN_BUT_STABLE
        return "hidden" in attributes(self.items.get(str(id), {})) and not is_stable

    def has_private_fields(self, shape: dict) -> bool:
        return shape["has_stripped_fields"] or any(map(self.is_hidden, shape["fields"]))

    def add_all(self, ids, parent, within):
        for item in map(self.item, ids):
            if item:
                self.add(item, parent, item["name"], within)

    def add(self, item, parent, name, within):
        """Adds an item that `parent` exports as `name`; `within` holds the enclosing modules."""
        kind, inner = only(item["inner"])
        if item["visibility"] not in ("public", "default"):
            return
        path = f"{parent}::{name or ''}"
        match kind:
            case "module" if item["id"] not in within:
                self.add_all(inner["items"], path, within | {item["id"]})
            case "use":
                self.add_use(inner, parent, within)
            case "function":
                self.add_function(item, path)
            case "struct" | "union":
                self.add_struct(item, inner, path)
            case "enum":
                self.add_enum(item, inner, path)
            case "trait":
                self.add_trait(inner, path, within)
            case "type_alias":
                self.lines.add(f"type {path} = {type_name(inner['type'])}")
            case "constant" | "assoc_const":
                self.lines.add(f"const {path}: {type_name(inner['type'])}")
            case "static":
                self.lines.add(f"static {path}: {type_name(inner['type'])}")
            case "assoc_type":
                self.lines.add(f"type {path}")
            case "macro" | "proc_macro":
                self.lines.add(f"macro {path}")

    def add_use(self, use, parent, within):
        if self.is_hidden(use["id"]):
            return
        target = self.item(use["id"])
        path = self.paths.get(str(use["id"]), {}).get("path", [""])
        if use["is_glob"]:
            kind, inner = only(target["inner"]) if target else ("", {})
            self.add_all(inner.get("variants" if kind == "enum" else "items", []), parent, within)
        elif target and target["id"] not in within:
            self.add({**target, "visibility": "public"}, parent, use["name"], within)
        elif not target and path[0] == INTERNAL_LIBRARY:
            self.add_internal(path, parent, use["name"])
        else:
            self.lines.add(f"use {parent}::{use['name']}")

    def add_function(self, item, path):
        function = item["inner"]["function"]
        header = function["header"]
        words = [word for word in ("const", "async", "unsafe") if header[f"is_{word}"]]
        parameters, conditions = generics(function["generics"])
        words += ["fn", f"{path}{parameters}{signature(function['sig'])}{conditions}"]
        self.lines.add(marks(item) + " ".join(words))

    def add_struct(self, item, struct, path):
        parameters, conditions = generics(struct["generics"])
        content = ""
        if isinstance(struct.get("kind"), dict):
            kind, inner = only(struct["kind"])
            if kind == "tuple":
                content = f"({', '.join(self.field(id) or '_' for id in inner)})"
            else:
                content = "" if self.has_private_fields(inner) else " {all fields public}"
                for field in filter(None, map(self.item, inner["fields"])):
                    written = type_name(field["inner"]["struct_field"])
                    self.lines.add(f"field {path}.{field['name']}: {written}")
        self.lines.add(f"{marks(item)}struct {path}{parameters}{content}{conditions}")
        self.add_impls(struct["impls"], path)

    def add_enum(self, item, enum, path):
        parameters, conditions = generics(enum["generics"])
        self.lines.add(f"{marks(item)}enum {path}{parameters}{conditions}")
        for variant in filter(None, map(self.item, enum["variants"])):
            content, shape = "", variant["inner"]["variant"]["kind"]
            if isinstance(shape, dict):
                kind, inner = only(shape)
                if kind == "tuple":
                    content = f"({', '.join(self.field(id) or '_' for id in inner)})"
                else:
                    fields = filter(None, map(self.item, inner["fields"]))
                    fields = [f"{f['name']}: {type_name(f['inner']['struct_field'])}" for f in fields]
                    more = ", .." if self.has_private_fields(inner) else ""
                    content = f" {{ {', '.join(fields)}{more} }}"
            self.lines.add(f"{marks(variant)}variant {path}::{variant['name']}{content}")
        self.add_impls(enum["impls"], path)

    def field(self, id):
        field = self.item(id)
        return field and type_name(field["inner"]["struct_field"])

    def add_trait(self, trait, path, within):
        parameters, conditions = generics(trait["generics"])
        self.lines.add(f"trait {path}{parameters}: {bounds(trait['bounds'])}{conditions}")
        self.add_all(trait["items"], path, within)
        for item in filter(None, map(self.item, trait["items"])):
            if "function" in item["inner"]:
                has_body = item["inner"]["function"]["has_body"]
                self.lines.add(f"{'provided' if has_body else 'required'} {path}::{item['name']}")

    def add_impls(self, ids, path):
        for item in filter(None, map(self.item, ids)):
            block = item["inner"]["impl"]
            if block.get("blanket_impl"):
                continue
            if not block["trait"]:
                self.add_all(block["items"], path, frozenset())
                continue
            trait, is_auto = path_name(block["trait"]), block["is_synthetic"]
            if is_auto and trait not in ("Send", "Sync", "Unpin"):
                continue
            if trait not in ("StructuralPartialEq", "Freeze"):
                conditions = "" if is_auto else generics(block["generics"])[1]
                negative = "!" if block["is_negative"] else ""
                self.lines.add(f"impl {negative}{trait} for {path}{conditions}")


def attributes(item):
    return json.dumps(item.get("attrs") or [])


def marks(item):
    """Returns the attributes that affect the item's users. A deprecation is not a break."""
    written = attributes(item)
    found = [f"#[{name}] " for name in ("non_exhaustive", "must_use") if name in written]
    return "".join(found)


def accepted_breaks():
    """Returns the entries that may be missing. Lines that start with `# ` are comments."""
    lines = (LISTS / "breaks.txt").read_text().splitlines()
    return {line for line in lines if line and not line.startswith("# ")}


def as_async(lines):
    """Returns the `async fn` entries that functions which return a sendable future also satisfy."""
    pattern = r"(fn .*) -> impl Future<Output = (.*)> \+ Send \+ use<\.\.>"
    found = (re.fullmatch(pattern, line) for line in lines)
    return {f"async {match[1]} -> {match[2]}" for match in found if match}


def as_all_public(lines: set[str]) -> set[str]:
    """Returns the entries that a non-exhaustive struct satisfies even if it has gained a private field.

    Other crates can neither construct such a struct nor match all of its fields.
    """
    structs = (line for line in lines if line.startswith("#[non_exhaustive] struct "))
    return {f"{line} {{all fields public}}" for line in structs}


def without_must_use(lines: set[str]) -> set[str]:
    """Returns the entries that an item satisfies even if it has gained `#[must_use]`.

    Like a deprecation, that attribute only causes a warning.
    """
    return {line.replace("#[must_use] ", "") for line in lines}


def check(crate: str, must_update: bool) -> bool:
    """Prints how a crate's API differs from its list, and returns whether the two agree."""
    list_file = LISTS / f"{crate}.txt"
    promised = set(list_file.read_text().splitlines()) if list_file.exists() else set()
    offered = Interface(documented(crate)).lines
    accepted = accepted_breaks()
    if must_update:
        promised = (promised - accepted) | offered
        list_file.write_text("".join(f"{line}\n" for line in sorted(promised)))

    satisfied = offered | without_must_use(offered)
    broken = promised - satisfied - as_async(satisfied) - as_all_public(satisfied) - accepted
    unrecorded = offered - promised
    print(f"{crate}: {len(promised)} lines promised, {len(unrecorded)} unrecorded, {len(broken)} broken")
    for line in sorted(broken):
        print(f"  no longer offered: {line}")
    for line in sorted(unrecorded):
        print(f"  not recorded: {line}")
    return not broken and not unrecorded


def main() -> None:
    document()
    must_update = "--update" in sys.argv[1:]
    results = [check(crate, must_update) for crate in CRATES]
    if not all(results):
        sys.exit(
            "The API differs from its lists. Record new items with `.ci/interface.py --update`, and offer "
            "missing items again. What cannot stay goes into .ci/interface/breaks.txt with the reason, and "
            "what programs have to change into docs/manual/upgrading.md."
        )


if __name__ == "__main__":
    main()
