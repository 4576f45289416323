"""Reads a chart's content as JSON, and prints it as SVG. It runs in a venv with Matplotlib."""

import json
import sys
from typing import Any

import matplotlib.pyplot as plt  # type: ignore[import-not-found, unused-ignore]

BAR_COLOURS = ("#0969da", "#afb8c1")
NOTE_COLOUR = "#57606a"
STYLE = {
    # An opaque background keeps the text readable on dark pages too.
    "figure.facecolor": "#f6f8fa",
    "font.sans-serif": ["DejaVu Sans"],
    "font.size": 9,
    "svg.fonttype": "none",
    # With a fixed salt and no date, the same figures give the same file.
    "svg.hashsalt": "figures",
}


def draw_panel(axes: Any, title: str, better: str, values: list[float]) -> None:
    bars = axes.barh([1, 0], values, color=BAR_COLOURS)
    labels = [f"{value:,.0f}" if value >= 100 else f"{value:.1f}" for value in values]
    axes.bar_label(bars, labels, padding=3)
    axes.set(xlim=(0, max(values) * 1.35), ylim=(-0.5, 2.3))
    axes.set_axis_off()

    axes.set_title(title, loc="left", size=9, weight="bold", pad=2)
    axes.text(0, 1.7, f"{better} is better", size=8, color=NOTE_COLOUR)


def main() -> None:
    content = json.load(sys.stdin)
    plt.switch_backend("svg")
    plt.rcParams.update(STYLE)
    figure, grid = plt.subplots(2, 3, figsize=(7.2, 2.9))
    figure.subplots_adjust(left=0.03, right=0.98, top=0.79, bottom=0.17, hspace=0.5, wspace=0.1)

    for axes, panel in zip(grid.flat, content["panels"], strict=True):
        draw_panel(axes, **panel)
    bars = grid.flat[0].patches
    figure.legend(bars, content["servers"], loc="upper center", ncols=2, frameon=False, fontsize=11)
    figure.text(0.03, 0.04, content["method"], size=8, color=NOTE_COLOUR)

    metadata = {"Title": " beside ".join(content["servers"]), "Date": None}
    figure.savefig(sys.stdout.buffer, format="svg", metadata=metadata)


if __name__ == "__main__":
    main()
