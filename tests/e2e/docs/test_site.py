"""Builds the manual's site with `docs/build`, then checks its links, its search index and the API references."""

import re
import subprocess
from functools import cache
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
from cluster import ROOT

pytestmark = pytest.mark.long


class Page(HTMLParser):
    """The links and the anchors of an HTML file."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.links: list[str] = []
        self.anchors: set[str] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.links += [value for name, value in attrs if value and name in ("href", "src")]
        self.anchors |= {value for name, value in attrs if value and name == "id"}


parsed = cache(Page)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    out = tmp_path_factory.mktemp("site")
    subprocess.run([ROOT / "docs/build", "--out", out], check=True)
    return out


def manual(site: Path) -> list[Path]:
    """The pages that mdBook rendered from Markdown."""
    generated = [site / name for name in ("404.html", "print.html", "toc.html")]
    pages = [page for page in site.rglob("*.html") if page not in generated and not page.is_relative_to(site / "api")]
    assert len(pages) > 30
    return [*pages, site / "api/index.html"]


def test_every_link_and_anchor_resolves(site: Path) -> None:
    broken = []
    for page in manual(site):
        for link in parsed(page).links:
            url = urlsplit(link)
            if url.scheme:
                continue
            target = (page.parent / unquote(url.path)).resolve() if url.path else page
            exists = target.is_file() and target.is_relative_to(site)
            if not exists or (url.fragment and unquote(url.fragment) not in parsed(target).anchors):
                broken.append(f"{page.relative_to(site)}: {link}")
    assert not broken, "\n".join(broken)


def test_a_mention_of_the_help_links_to_the_command_reference(site: Path) -> None:
    assert "../reference/commands.html#quorate-kv-lock" in parsed(site / "guides/command-line.html").links


def test_the_configuration_page_lists_the_settings(site: Path) -> None:
    assert "scrub_every_hours" in (site / "reference/configuration.html").read_text()


def test_the_search_index_covers_every_page(site: Path) -> None:
    [index] = site.glob("searchindex*.js")
    text = index.read_text()
    indexed = set(re.findall(r'"([^"#]+\.html)[#"]', text))
    assert {str(page.relative_to(site)) for page in manual(site)} <= indexed
    assert "fencing token" in text


@pytest.mark.parametrize(
    ("page", "method"),
    [
        ("python/quorate.html", "compare_and_set"),
        ("python/quorate/testing.html", "partition"),
        ("node/classes/index.Bucket.html", "compareAndSet"),
        ("node/classes/testing.LocalCluster.html", "partition"),
        ("rust/quorate/struct.Bucket.html", "compare_and_set"),
        ("rust/quorate/testing/struct.LocalCluster.html", "partition"),
    ],
)
def test_the_api_references_describe_the_clients(site: Path, page: str, method: str) -> None:
    assert method in (site / "api" / page).read_text()


def test_the_build_does_not_replace_other_files(tmp_path: Path) -> None:
    (tmp_path / "notes.txt").write_text("keep")
    assert subprocess.run([ROOT / "docs/build", "--out", tmp_path]).returncode == 2
    assert (tmp_path / "notes.txt").read_text() == "keep"
