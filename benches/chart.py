#!/usr/bin/env python3
"""Checks that docs/benchmarks.svg and README show the tables in benches/results. With UPDATE=1, draws it again."""
import math
import os
import re
import sys
from itertools import chain
from pathlib import Path
from statistics import geometric_mean

ROOT = Path(__file__).resolve().parent.parent
PEERS = ["redb", "fjall", "RocksDB"]
# A row belongs to the first kind whose pattern it matches. The headline's mean leaves out the last kind.
KINDS = {
    "mostly reads": r"^YCSB [BCDE]|^get ",
    "iterators": r"^iterator|^cursor",
    "one contended counter": r"^one counter",
    "durable writes, many threads": r"threads, durable",
    "durable batches": r"1,000",
    "durable writes, one thread": r"durable",
    "writes without a sync": r"^(?!create|open)",
    "opening a small database": r"",
}
# In pixels: a row's height, a bar's length for a factor of two, and the distance between columns.
ROW, DOUBLING, COLUMN = 22, 22, 220

Row = dict[str, str]
Bars = dict[str, float]


def rows(page: str, caption: str = "") -> list[Row]:
    """The rows of all tables whose preceding paragraph contains the caption."""
    paragraphs = (ROOT / f"benches/results/{page}.md").read_text("utf-8").split("\n\n")
    found = []
    for before, table in zip(paragraphs, paragraphs[1:]):
        if table.startswith("|") and caption in before:
            head, _, *body = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
            found += [dict(zip(head, cells)) for cells in body]
    return found


def mixed(*peers: str) -> dict[str, list[float]]:
    """By kind of work, the speed of maps divided by that of the fastest of some peers, for each row that they ran."""
    ratios: dict[str, list[float]] = {kind: [] for kind in KINDS}
    for row in rows("programs", "Mixed workloads") + rows("programs", "Small databases"):
        means = {head.split(":")[0]: float(cell.split()[0]) for head, cell in row.items() if "mean" in head and cell != "not run"}
        kind = next(kind for kind, pattern in KINDS.items() if re.search(pattern, row["work"]))
        if others := [means[peer] for peer in peers if peer in means]:
            ratios[kind].append(min(others) / means["flotilla-map"])
    return ratios


def library(peer: str) -> Bars:
    return {kind: geometric_mean(ratios) for kind, ratios in mixed(peer).items() if ratios}


def headline() -> list[str]:
    """The phrases with figures that README must have."""
    means = [geometric_mean(chain(*list(mixed(peer).values())[:-1])) for peer in PEERS]
    worst = sorted((geometric_mean(ratios), kind) for kind, ratios in mixed("redb", "fjall").items())[:2]
    sizes = {row["database"]: row["directory afterwards, MB"] for row in rows("library", "Overwrites of")}
    return [
        "{:.1f} times as fast as redb, {:.1f} times as fast as fjall, and {:.1f} times as fast as RocksDB".format(*means),
        *(f"{kind} ({ratio:.2f}" for ratio, kind in worst),
        f"{sizes['flotilla']} MB",
        f"{sizes['flotilla-none']} MB",
        f"{sizes['fjall']} MB",
    ]


def etcd() -> Bars:
    ratio = {row["row"].strip("`"): row["Flotilla ÷ etcd"].partition(" ")[0] for row in rows("server", "results of")}
    rates = {"put64": "puts, 64 clients", "put256": "puts, 256 clients", "get": "gets, 64 clients",
             "txn": "transactions, 64 clients", "watch": "events to 1,000 watchers"}
    # The rows put1 and list compare times, not rates.
    return {"puts, 1 client": 1 / float(ratio["put1"]), **{name: float(ratio[row]) for row, name in rates.items()},
            "a list of 100,000 keys": 1 / float(ratio["list"])}


def postgres() -> Bars:
    return {row["work"].replace("`", ""): float(row["ratio of rates"].split()[0]) for row in rows("sql", "runs pgbench")}


def text(x: float, y: int, content: str, anchor: str = "start", weight: str = "normal") -> str:
    return f'<text x="{x:.0f}" y="{y}" text-anchor="{anchor}" font-weight="{weight}">{content}</text>'


def panel(x: int, top: int, title: str, bars: Bars, labelled: bool) -> list[str]:
    """Bars that start at x, which stands for equal speed."""
    parts = [text(x, top, title, "middle", "bold"), f'<path d="M{x} {top + 7}v{len(bars) * ROW}" stroke="#57606a"/>']
    left = x + DOUBLING * math.log2(min(1, *bars.values()))
    for at, (name, ratio) in enumerate(bars.items(), 1):
        y, end = top + at * ROW, x + DOUBLING * math.log2(ratio)
        colour = "#0969da" if ratio >= 1 else "#d4620a"
        parts.append(f'<path d="M{x} {y - 4}H{end:.1f}" stroke="{colour}" stroke-width="14"/>')
        parts.append(text(max(x, end) + 5, y, f"{ratio:.{1 if ratio >= 1 else 2}f}×"))
        if labelled:
            parts.append(text(left - 10, y, name, "end"))
    return parts


def chart() -> str:
    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" width="860" height="490" viewBox="0 0 860 490" font-family="Helvetica, Arial, sans-serif" font-size="13">',
        '<rect width="860" height="490" rx="6" fill="white"/>',
        text(20, 28, "Flotilla's speed divided by its peer's: faster to the right, slower to the left", weight="bold"),
        text(20, 48, "Two cores; logarithmic scale. A bar of the library is the geometric mean of its workloads, with maps."),
    ]
    for at, peer in enumerate(PEERS):
        parts += panel(290 + at * COLUMN, 86, f"library ÷ {peer}", library(peer), at == 0)
    parts += panel(290, 310, "one server ÷ etcd 3.7", etcd(), True)
    parts += panel(290 + 2 * COLUMN, 310, "one server ÷ PostgreSQL 15", postgres(), True)
    return "\n".join([*parts, "</svg>\n"])


if __name__ == "__main__":
    path = ROOT / "docs/benchmarks.svg"
    if "UPDATE" in os.environ:
        path.write_text(chart(), "utf-8")
    elif path.read_text("utf-8") != chart():
        sys.exit(f"{path} is outdated: run UPDATE=1 benches/chart.py")
    readme = " ".join((ROOT / "README.md").read_text("utf-8").split())
    if missing := [phrase for phrase in headline() if phrase not in readme]:
        sys.exit(f"README.md lacks the current figures: {missing}")
