#!/usr/bin/env python3
"""Checks that docs/benchmarks.svg shows the tables in benches/results. With UPDATE=1, draws it again."""
import math
import os
import re
import sys
from pathlib import Path
from statistics import median

ROOT = Path(__file__).resolve().parent.parent
PEERS = ["redb", "fjall", "LMDB", "RocksDB"]
# In pixels: a row's height, a bar's length for a factor of two, and the distance between columns.
ROW, DOUBLING, COLUMN = 22, 22, 165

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


def library(peer: str) -> Bars:
    def cells(caption: str, column: str, threads: str = "") -> list[str]:
        matching = [row for row in rows("library", caption) if row.get("value, threads", "").endswith(threads)]
        return [row[column] for row in matching if row["database"] == peer]

    of_redb = {row["workload"]: row[peer] for row in rows("library", "workload of redb's README")}
    workloads = {
        "durable puts, 1 thread": [*cells("Durable puts", "puts/s", ", 1"), of_redb["individual writes/s"]],
        "durable puts, 16 threads": cells("Durable puts", "puts/s", ", 16"),
        "loading in batches": [*cells("Fill in", "keys/s"), of_redb["bulk load, keys/s"], of_redb["batches of 1,000, keys/s"]],
        "overwrites in batches": cells("Overwrites of", "keys/s"),
        "removals in batches": [*cells("Removals of", "keys/s"), of_redb["removals/s"]],
        "gets": [*cells("Gets and ranges", "gets/s"), *cells("Gets in a process", "get, us"), of_redb["random reads/s"]],
        "scans of 100 keys": cells("Gets and ranges", "scans/s"),
        "ranges of 10 keys": [of_redb["random ranges of 10/s"]],
    }
    return {name: median(float(re.split("[()]", cell)[1]) for cell in found) for name, found in workloads.items()}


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
    for at, (name, ratio) in enumerate(bars.items(), 1):
        y, end = top + at * ROW, x + DOUBLING * math.log2(ratio)
        colour = "#0969da" if ratio >= 1 else "#d4620a"
        parts.append(f'<path d="M{x} {y - 4}H{end:.1f}" stroke="{colour}" stroke-width="14"/>')
        parts.append(text(max(x, end) + 5, y, f"{ratio:.{1 if ratio >= 1 else 2}f}×"))
        if labelled:
            parts.append(text(x - 45, y, name, "end"))
    return parts


def chart() -> str:
    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" width="860" height="490" viewBox="0 0 860 490" font-family="Helvetica, Arial, sans-serif" font-size="13">',
        '<rect width="860" height="490" rx="6" fill="white"/>',
        text(20, 28, "Flotilla's speed divided by its peer's: faster to the right, slower to the left", weight="bold"),
        text(20, 48, "Two cores; logarithmic scale. A bar is the median if a workload was recorded in several variants."),
    ]
    for at, peer in enumerate(PEERS):
        parts += panel(230 + at * COLUMN, 86, f"library ÷ {peer}", library(peer), at == 0)
    parts += panel(230, 310, "one server ÷ etcd 3.5", etcd(), True)
    parts += panel(230 + 3 * COLUMN, 310, "one server ÷ PostgreSQL 15", postgres(), True)
    return "\n".join([*parts, "</svg>\n"])


if __name__ == "__main__":
    path = ROOT / "docs/benchmarks.svg"
    if "UPDATE" in os.environ:
        path.write_text(chart(), "utf-8")
    elif path.read_text("utf-8") != chart():
        sys.exit(f"{path} is outdated: run UPDATE=1 benches/chart.py, and check the figures in README.md")
