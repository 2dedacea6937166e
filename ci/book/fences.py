"""Adapts code blocks to the site, so that the pages can stay plain Markdown."""

import re
from textwrap import indent

TITLES = {"python": "Python", "ts": "TypeScript", "rust": "Rust"}
# One block for each language, in that order and with only blank lines between them.
TABS = re.compile("\n".join(rf"(^```{name}\n(?:(?!```).*\n)*```$\n?)" for name in TITLES), re.M)


def as_tabs(blocks: re.Match[str]) -> str:
    tabs = zip(TITLES.values(), blocks.groups())
    return "\n".join(f'=== "{title}"\n\n{indent(block, "    ")}' for title, block in tabs)


def on_page_markdown(markdown: str, **_: object) -> str:
    # The site does not understand the attributes of rustdoc.
    return TABS.sub(as_tabs, markdown.replace("```rust,no_run", "```rust"))
