"""Draws horizontal bars in SVG files that read on light and dark pages."""

from html import escape

WIDTH, LABEL_WIDTH, BAR_WIDTH = 760, 230, 450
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
    save(path, y, "Requests per second of each server", shapes)


def draw_losses(path, title, losses):
    """`losses` has, for each system and fault, a count and a remark. Ours is first. All bars have one scale."""
    label_width, line, number_width = 165, 24, 50
    faults = list(next(iter(losses.values())))
    column_width = (WIDTH - label_width) // len(faults)
    count_max = max(count for cells in losses.values() for count, _ in cells.values()) or 1
    top = 2 * line + 4
    bottom = top + line * len(losses) + 6
    shapes = [text(0, 16, title, f'{BOLD} font-size="15"')]
    for column, fault in enumerate(faults):
        x = label_width + column * column_width
        shapes += [text(x, top - 6, fault), f'<path d="M{x} {top + 4}V{bottom}" stroke="{TEXT}"/>']
    for row, (system, cells) in enumerate(losses.items()):
        y = top + line * (row + 1) - 2
        style = "" if row else f'{BOLD} fill="{OURS}"'
        shapes.append(text(label_width - 10, y, system, f"{RIGHT} {style}"))
        for column, (count, remark) in enumerate(cells.values()):
            x = label_width + column * column_width
            width = max(2, (column_width - number_width) * count / count_max) if count else 0
            if count:
                shapes.append(bar(x, y, width, LOSS))
            shapes.append(text(x + width + 6, y, f"{count:,} {remark}".strip(), style))
    save(path, bottom + 4, title, shapes)


def save(path, height, title, shapes):
    with open(path, "w") as file:
        file.write(f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" role="img" '
                   f'font-family="Helvetica, Arial, sans-serif" font-size="13" fill="{TEXT}">\n'
                   f"<title>{escape(title)}</title>\n" + "\n".join(shapes) + "\n</svg>\n")


def bar(x, y, width, color):
    return f'<rect x="{x}" y="{y - 12}" width="{width:.0f}" height="15" fill="{color}"/>'


def text(x, y, words, style=""):
    return f'<text x="{x:.0f}" y="{y}" {style}>{escape(words)}</text>'
