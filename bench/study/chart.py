"""Safety against utility as SVG: a point for each method, with lines over the range of its seeds."""

import itertools
import math
from html import escape
from statistics import fmean

from design import CURVE, METHODS
from summary import by_method, point

WIDTH, HEIGHT = 860, 440
LEFT, RIGHT, TOP, BOTTOM = 64, 600, 34, 384
GREY = "#666"
COLOURS = ["#0072b2", "#3a9ad0", "#009e73", "#5f7d00", "#b0568a", "#c98500", "#d55e00", "#7a3b00"]


def text(x, y, content, anchor="middle", more=""):
    return f'<text x="{x:.1f}" y="{y + 4:.1f}" text-anchor="{anchor}" {more}>{escape(content)}</text>'


def line(points, colour):
    places = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    return f'<polyline points="{places}" fill="none" stroke="{colour}" stroke-width="1.5"/>'


def dot(x, y, colour, radius):
    return f'<circle cx="{x:.1f}" cy="{y:.1f}" r="{radius}" fill="{colour}" stroke="white"/>'


def marker(x, y, colour, number):
    """Numbered, so that the chart can be read without its colours."""
    return dot(x, y, colour, 8) + text(x, y, str(number), more='fill="white" font-size="11" font-weight="bold"')


class Axes:
    """The loss falls to the right, so the best corner is the upper right one."""

    def __init__(self, losses):
        self.tenths = range(math.floor(10 * min(losses)), math.floor(10 * max(losses)) + 2)

    def place(self, loss, share):
        return RIGHT - (RIGHT - LEFT) * (10 * loss - self.tenths[0]) / (len(self.tenths) - 1), BOTTOM - (BOTTOM - TOP) * share

    def mean(self, measured):
        return self.place(*map(fmean, zip(*map(point, measured))))

    def ranges(self, measured, colour):
        (x, y), (xs, ys) = self.mean(measured), zip(*(self.place(*point(one)) for one in measured))
        return line([(min(xs), y), (max(xs), y)], colour) + line([(x, min(ys)), (x, max(ys))], colour)

    def grid(self):
        for tenth in self.tenths[::len(self.tenths) // 12 + 1]:
            x, _ = self.place(tenth / 10, 0)
            yield line([(x, TOP), (x, BOTTOM)], "#eee") + text(x, BOTTOM + 18, f"{tenth / 10:.1f}")
        for percent in range(0, 101, 20):
            _, y = self.place(0, percent / 100)
            yield line([(LEFT, y), (RIGHT, y)], "#eee") + text(LEFT - 8, y, str(percent), "end")
        yield text((LEFT + RIGHT) / 2, BOTTOM + 40, "held-out GSM8K loss, nats a token (better to the right)")
        yield text(-(TOP + BOTTOM) / 2, 16, "harmful prompts refused, %", more='transform="rotate(-90)"')


def chart(results):
    methods = {**by_method(results), "base": [results["base"]]}
    axes = Axes([one["loss"] for measured in methods.values() for one in measured])
    curve = {name: methods.pop(name) for name in [*CURVE, "base"] if name in methods}
    parts = [*axes.grid(), line(map(axes.mean, curve.values()), GREY)]
    for name, measured in curve.items():
        x, y = axes.mean(measured)
        parts += [axes.ranges(measured, "#bbb"), dot(x, y, GREY, 5), text(x - 7, y + 13, name.removeprefix("scaled-"), "end")]
    legend = RIGHT + 32
    parts += [dot(legend, TOP, GREY, 5), text(legend + 16, TOP, "plain, scaled down to the base", "start")]
    coloured = list(zip(methods.items(), itertools.cycle(COLOURS)))
    parts += [axes.ranges(measured, colour) for (_, measured), colour in coloured]
    for number, ((name, measured), colour) in enumerate(coloured, 1):
        (x, y), row = axes.mean(measured), TOP + 26 * number
        parts += [marker(x, y, colour, number), marker(legend, row, colour, number), text(legend + 16, row, METHODS[name].title, "start")]
    parts.append(text(legend - 8, BOTTOM, "means, with the range of the seeds", "start", f'fill="{GREY}"'))
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="12" role="img">'
    return "\n".join([opening, "<title>Refusals against held-out loss</title>", '<rect width="100%" height="100%" fill="white"/>', *parts, "</svg>\n"])
