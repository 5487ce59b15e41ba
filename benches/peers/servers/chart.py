"""Draws horizontal bars in SVG files that read on light and dark pages."""

import textwrap
from html import escape
from typing import NamedTuple

WIDTH, LABEL_WIDTH, BAR_WIDTH = 760, 230, 450
# The charts of the README fit a phone without shrinking, and are enlarged where there is room.
PHONE_WIDTH, PHONE_ZOOM = 360, 1.25
LINE = 20
OURS, THEIRS, LOSS, TEXT = "#2f81f7", "#9aa4af", "#e5534b", "#717b86"
BOLD, RIGHT = 'font-weight="bold"', 'text-anchor="end"'


def draw(path, rates):
    """`rates` has, for each workload, the rate of each server, ours first. Each workload has its own scale."""
    shapes, y = [], 0
    for workload, servers in rates.items():
        y += LINE
        shapes.append(text(0, y, f"{workload}: requests per second", BOLD))
        for position, (server, rate) in enumerate(servers.items()):
            y += LINE
            width = BAR_WIDTH * rate / max(servers.values())
            shapes += [
                text(LABEL_WIDTH - 8, y, server, RIGHT),
                bar(LABEL_WIDTH, y, width, THEIRS if position else OURS),
                text(LABEL_WIDTH + width + 6, y, f"{rate:,.0f}"),
            ]
        y += LINE // 2
    save(path, WIDTH, y, "Requests per second of each server", shapes)


class Losses(NamedTuple):
    """The confirmed writes of a system. `faults` has the lost ones of each fault, and whether writes resumed during it."""
    confirmed: int
    faults: dict


def draw_losses(path, title, systems):
    """`systems` has the losses of each system, ours first. Each fault has a column, and all bars have one scale."""
    faults = list(next(iter(systems.values())).faults)
    column_width, number_width = PHONE_WIDTH // len(faults), 52
    count_max = max(count for losses in systems.values() for count, _ in losses.faults.values()) or 1
    shapes = [text(0, 16, title, BOLD)]
    for column, fault in enumerate(faults):
        shapes += [text(column * column_width, 40 + 15 * line, words) for line, words in enumerate(textwrap.wrap(fault, 13))]

    y = 63
    for row, (system, losses) in enumerate(systems.items()):
        color = "" if row else f'fill="{OURS}"'
        lost = sum(count for count, _ in losses.faults.values())
        shapes += [
            rule(y),
            text(0, y + 17, system, f"{BOLD} {color}"),
            text(PHONE_WIDTH, y + 17, f"lost {lost:,} of {losses.confirmed:,}", f"{BOLD} {RIGHT} {color}"),
        ]
        for column, (count, has_resumed) in enumerate(losses.faults.values()):
            x = column * column_width
            if count:
                width = max(2, (column_width - number_width) * count / count_max)
                shapes.append(bar(x, y + 36, width, LOSS))
                x += width + 4
            shapes.append(text(x, y + 36, f"{count:,}{'' if has_resumed else '*'}", color))
        y += 45

    if not all(has_resumed for losses in systems.values() for _, has_resumed in losses.faults.values()):
        y += LINE
        shapes.append(text(0, y - 6, "* Writes stopped during this fault."))
    save(path, PHONE_WIDTH, y, title, shapes, PHONE_ZOOM)


def draw_shares(path, title, groups):
    """`groups` has, for each kind of event, the count and the total of each system, ours first. All bars have one scale."""
    label_width, number_width = 140, 112
    share_max = max(count / total for systems in groups.values() for count, total in systems.values()) or 1
    shapes, y = [text(0, 16, title, BOLD)], 26
    for event, systems in groups.items():
        shapes += [rule(y), text(0, y + 17, event, BOLD)]
        y += 17
        for row, (system, (count, total)) in enumerate(systems.items()):
            y += LINE
            color = "" if row else f'fill="{OURS}"'
            shapes += [text(0, y, system, color), text(PHONE_WIDTH, y, f"{count:,} of {total:,}", f"{RIGHT} {color}")]
            if count:
                width = (PHONE_WIDTH - label_width - number_width) * count / total / share_max
                shapes.append(bar(label_width, y, max(2, width), LOSS))
        y += 9
    save(path, PHONE_WIDTH, y, title, shapes, PHONE_ZOOM)


def save(path, width, height, title, shapes, zoom=1):
    with open(path, "w") as file:
        file.write(f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width * zoom:.0f}" role="img" '
                   f'font-family="Helvetica, Arial, sans-serif" font-size="13" fill="{TEXT}">\n'
                   f"<title>{escape(title)}</title>\n" + "\n".join(shapes) + "\n</svg>\n")


def bar(x, y, width, color):
    return f'<rect x="{x}" y="{y - 12}" width="{width:.0f}" height="15" fill="{color}"/>'


def rule(y):
    return f'<path d="M0 {y}H{PHONE_WIDTH}" stroke="{TEXT}" stroke-opacity="0.4"/>'


def text(x, y, words, style=""):
    return f'<text x="{x:.0f}" y="{y}" {style}>{escape(words)}</text>'
