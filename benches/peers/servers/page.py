"""Markdown tables, and their places in a page: between the lines `<!-- NAME -->` and `<!-- end -->`."""

import re


def table(heads, rows):
    """The first column has names, and the others have figures."""
    def line(cells):
        return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells)

    return "\n".join([line(heads), "|---|" + "--:|" * (len(heads) - 1), *map(line, rows)])


def read_table(text, after):
    """The first table below the line `after`. For the name of each row, it has the cells by their headings."""
    found = re.search(rf"(?m)^{re.escape(after)}\n(?:[^|#\n].*\n|\n)*((?:\|.*\n)+)", text)
    if not found:
        raise ValueError(f"the page has no table below {after}")
    heads, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in found[1].splitlines())
    return {name: dict(zip(heads[1:], cells)) for name, *cells in rows}


def replaced(text, parts):
    """The page with new contents for the places that `parts` names."""
    for name, part in parts.items():
        places = list(re.finditer(rf"(?ms)^<!-- {re.escape(name)} -->\n(.*?)^<!-- end -->$", text))
        if len(places) != 1 or "<!--" in places[0][1]:
            raise ValueError(f"the page needs exactly one place for {name}")
        text = f"{text[:places[0].start(1)]}\n{part}\n\n{text[places[0].end(1):]}"
    return text


def update(path, parts):
    path.write_text(replaced(path.read_text("utf-8"), parts), "utf-8")
