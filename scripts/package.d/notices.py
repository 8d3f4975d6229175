"""Prints the notices of the libraries that are linked into `millrace` and `millrace-loadgen`.

They are the crates' own license files, including those of the C libraries that crates bundle, and
the notices of Rust's standard library. Equal texts are printed once. scripts/package runs this.
With --python, it prints those of the Python package. It fails on a license that is not permissive.
"""

import html
import json
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
NOTICE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)", re.IGNORECASE)
SOURCES = {".c", ".h", ".py", ".rs", ".sh", ".toml"}
RULE = "=" * 80
PERMISSIVE = {
    *("0BSD", "Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "CDLA-Permissive-2.0"),
    *("ISC", "MIT", "Unicode-3.0", "Zlib"),
}
# Accepted: glommio needs bitmaps. Its license binds only its own files, which are used unchanged.
EXCEPTIONS = {("bitmaps", "MPL-2.0+")}
PROGRAMS = ("--features", "loadgen")
PYTHON = ("--manifest-path", "clients/python/Cargo.toml")


def output(*command: str) -> str:
    return subprocess.check_output(command, cwd=ROOT, text=True)


def is_permissive(expression: str) -> bool:
    """Whether an SPDX expression leaves a choice of only permissive licenses.

    >>> [is_permissive(it) for it in ("ISC AND (GPL-2.0 OR MIT)", "GPL-2.0 AND (ISC/MIT)", "")]
    [True, False, False]
    """
    while inner := re.search(r"\(([^()]*)\)", expression):
        expression = expression.replace(inner[0], "MIT" if is_permissive(inner[1]) else "none")
    choices = re.split(" OR |/", re.sub(r" WITH \S+", "", expression))
    return any({name.strip() for name in it.split(" AND ")} <= PERMISSIVE for it in choices)


def linked(package: tuple[str, ...]) -> set[str]:
    """The crates of the programs as `NAME vVERSION`, without those that only build or test them."""
    tree = output(
        *("cargo", "tree", "--locked", *package, "--prefix", "none"),
        *("--edges", "normal,no-proc-macro"),
    )
    return {" ".join(line.split()[:2]) for line in tree.splitlines()}


def notice_files(folder: Path) -> list[Path]:
    def is_notice(path: Path) -> bool:
        named = NOTICE.match(path.name) or path.parent.name.lower() == "licenses"
        return bool(named) and path.is_file() and path.suffix not in SOURCES

    return sorted(filter(is_notice, folder.rglob("*")))


def standard_library() -> str:
    sysroot = Path(output("rustc", "--print", "sysroot").strip())
    page = sysroot / "share/doc/rust/COPYRIGHT-library.html"
    if not page.is_file():
        sys.exit(f"{page} is missing; fix: build the package with a toolchain of rustup")
    text = html.unescape(re.sub(r"<[^>]*>", "", page.read_text(encoding="utf-8")))
    return re.sub(r"\n\s*\n\s*\n", "\n\n", text).strip()


def main() -> None:
    package = PYTHON if sys.argv[1:] == ["--python"] else PROGRAMS
    wanted = linked(package)
    host = output("rustc", "--print", "host-tuple").strip()
    metadata = output(
        "cargo", "metadata", *package, "--locked", "--format-version", "1", "--filter-platform", host
    )
    holders: dict[str, list[str]] = {}
    print("millrace is linked with Rust's standard library and with these libraries.\n")
    for crate in json.loads(metadata)["packages"]:
        name = f"{crate['name']} v{crate['version']}"
        if name not in wanted or crate["source"] is None:
            continue
        folder = Path(crate["manifest_path"]).parent
        files = notice_files(folder)
        terms = crate["license"] or "no stated license"
        if not is_permissive(terms) and (crate["name"], terms) not in EXCEPTIONS:
            sys.exit(f"{name} has {terms}, which is not permissive; fix: do without it")
        print(f"{name}: {terms}")
        if not is_permissive(terms):
            print(f"    its source is at {crate['repository']}")
        if not files:
            authors = ", ".join(crate["authors"]) or "its authors"
            print(f"    by {authors}; it has no license file, see {crate['repository']}")
        for file in files:
            text = file.read_text(encoding="utf-8", errors="replace").strip()
            holders.setdefault(text, []).append(f"{name}: {file.relative_to(folder)}")
    holders[standard_library()] = ["Rust's standard library"]
    for text, names in holders.items():
        print("", RULE, *names, RULE, "", text, sep="\n")


if __name__ == "__main__":
    main()
