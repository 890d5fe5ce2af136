"""Controls a real Chromium through chromedriver's WebDriver protocol."""

import base64
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any

import httpx

CHROMIUM = shutil.which("chromium") or shutil.which("google-chrome")
CHROMEDRIVER = shutil.which("chromedriver")
WAIT_SECONDS = 20
_ELEMENT = "element-6066-11e4-a52e-4f735466cecf"
_OPTIONS = (
    *("--headless=new", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"),
    *("--disable-background-networking", "--disable-component-update", "--hide-scrollbars"),
    "--in-process-gpu",
    # Chromium would render its own toolbar, which no test sees, and keep a spare renderer.
    "--disable-features=InitialWebUI,WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIReloadButton,"
    "PreloadTopChromeWebUI,SpareRendererForSitePerProcess",
)

FAULTS = """
const luminance = (color) => {
  const [r, g, b] = color.match(/[\\d.]+/g).map(Number).map((part) => part / 255)
    .map((part) => (part <= 0.03928 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4));
  return 0.2126 * r + 0.7152 * g + 0.0722 * b;
};
const ground = (element) => {
  for (let each = element; each; each = each.parentElement) {
    const color = getComputedStyle(each).backgroundColor;
    if (!/, 0\\)$/.test(color)) return color;
  }
  return 'rgb(255, 255, 255)';
};
const faults = [];
for (const element of document.querySelectorAll('body *')) {
  if (!element.checkVisibility() || element.closest('[disabled]')) continue;
  const text = [...element.childNodes].filter((node) => node.nodeType === 3).map((node) => node.data.trim()).join('');
  if (text) {
    const [one, other] = [getComputedStyle(element).color, ground(element)].map(luminance);
    const contrast = (Math.max(one, other) + 0.05) / (Math.min(one, other) + 0.05);
    if (contrast < 4.5) faults.push(`${text.slice(0, 40)}: contrast ${contrast.toFixed(1)}`);
  }
  if (/^\\p{L}{2,12}$/u.test(text) && !element.matches('.sr-only')) {
    const letters = document.createRange();
    letters.selectNodeContents(element);
    const lines = new Set([...letters.getClientRects()].map((each) => Math.round(each.top)));
    if (!element.childElementCount && lines.size > 1) faults.push(`${text}: broken in two`);
  }
  const isFirst = element.matches('.card > :nth-child(1 of :not([type=hidden])), dialog > :first-child');
  if (isFirst && parseFloat(getComputedStyle(element).marginTop)) faults.push(`${text.slice(0, 40)}: empty space above it`);
  const isField = element.matches('input:not([type=hidden]), select, textarea, button, a[href]');
  const name = element.ariaLabel || element.innerText?.trim() || element.labels?.[0]?.textContent.trim()
    || element.querySelector('[aria-label], .sr-only');
  if (isField && !name) faults.push(`${element.outerHTML.slice(0, 80)}: no name`);
}
const width = document.documentElement.scrollWidth;
if (width > innerWidth) faults.push(`${width} pixels wide`);
return faults;
"""
"""A script that lists accessibility and layout faults: low contrast, unlabeled fields, short words
split across lines, empty space at the top of a box, and a page that is too wide.
"""

FIELDS = """
const fields = document.querySelectorAll('input:not([type=hidden]), select, textarea, button');
return [...fields].filter((field) => field.checkVisibility()).length;
"""
"""A script that counts the visible form fields."""


class Browser:
    """A browser window. Elements are identified by CSS selector or by their text."""

    def __init__(self, profile: Path, *, dark: bool = False) -> None:
        assert CHROMIUM is not None
        assert CHROMEDRIVER is not None
        self._driver = subprocess.Popen(
            [CHROMEDRIVER, "--port=0"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
        )
        assert self._driver.stdout is not None
        port = ""
        while not port:
            match = re.search(r"successfully on port (\d+)", self._driver.stdout.readline())
            port = match[1] if match else ""
        self._client = httpx.Client(
            base_url=f"http://127.0.0.1:{port}", timeout=60, trust_env=False
        )
        self.downloads = profile / "downloads"
        root = ["--no-sandbox"] if os.geteuid() == 0 else []
        shade = ["--force-dark-mode"] if dark else []
        chrome = {
            "binary": CHROMIUM,
            "args": [*_OPTIONS, *root, *shade, f"--user-data-dir={profile}"],
            "prefs": {"download.default_directory": str(self.downloads)},
        }
        wanted = {
            "alwaysMatch": {"goog:chromeOptions": chrome, "unhandledPromptBehavior": "ignore"}
        }
        created = self._client.post("/session", json={"capabilities": wanted}).json()["value"]
        assert "sessionId" in created, created
        self._session = f"/session/{created['sessionId']}"

    def __enter__(self) -> Browser:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        self._client.delete(self._session)
        self._client.close()
        self._driver.terminate()
        self._driver.wait()
        assert self._driver.stdout is not None
        self._driver.stdout.close()

    def _request(self, method: str, path: str, **parameters: Any) -> Any:
        body = {"json": parameters} if method == "POST" else {}
        value = self._client.request(method, f"{self._session}/{path}", **body).json()["value"]  # type: ignore[arg-type]
        if isinstance(value, dict) and "error" in value:
            raise AssertionError(f"{value['error']}: {value['message'].splitlines()[0]}")
        return value

    def open(self, url: str) -> None:
        self._request("POST", "url", url=url)

    def run(self, script: str, *arguments: Any) -> Any:
        """Run JavaScript in the page and return its result."""
        return self._request("POST", "execute/sync", script=script, args=list(arguments))

    def until(self, condition: Callable[[], Any], what: str = "it") -> Any:
        """Wait until a condition holds, ignoring errors caused by page changes."""
        end = time.monotonic() + WAIT_SECONDS
        while True:
            try:
                if found := condition():
                    return found
            except AssertionError:
                pass
            assert time.monotonic() < end, f"{what} did not happen; the page shows:\n{self.text()}"
            time.sleep(0.05)

    def wait_for_text(self, text: str) -> None:
        """Wait until the page shows a text."""
        self.until(lambda: text in self.text(), f"{text!r}")

    def text(self) -> str:
        """Return the page's visible text."""
        return str(self.run("return document.body?.innerText ?? ''"))

    def _find(self, name: str) -> str:
        """Find an element by the text of a button, link, summary or label, or by CSS selector."""
        script = """
            const name = arguments[0];
            const named = [...document.querySelectorAll('button, a, summary, label')]
              .filter((each) => each.checkVisibility() && (each.innerText.trim() === name || each.ariaLabel === name));
            if (named.length) return named[0];
            try { return document.querySelector(name); } catch { return null; }"""
        found = self.until(lambda: self.run(script, name), name)
        return str(found[_ELEMENT])

    def wait_for_element(self, name: str) -> None:
        """Wait until a link, button or element exists."""
        self._find(name)

    def click(self, name: str) -> None:
        """Click an element, waiting for it to appear."""
        self.until(lambda: self._request("POST", f"element/{self._find(name)}/click") is None, name)

    def fill(self, name: str, text: str) -> None:
        """Type into a field, or choose files for it."""
        element = self._find(name)
        if self.run("return arguments[0].type", {_ELEMENT: element}) != "file":
            self._request("POST", f"element/{element}/clear")
        self._request("POST", f"element/{element}/value", text=text)

    def drop(self, name: str, path: Path) -> None:
        """Drag a file or directory from the desktop onto an element."""
        self.wait_for_element(name)
        place = "const at = document.querySelector(arguments[0]).getBoundingClientRect(); return [at.x + 5, at.y + 5]"
        x, y = self.run(place, name)
        data = {"items": [], "files": [str(path)], "dragOperationsMask": 1}
        for kind in ("dragEnter", "dragOver", "drop"):
            self.command("Input.dispatchDragEvent", type=kind, x=x, y=y, data=data)

    def press(self, key: str) -> None:
        """Press a key in the focused element."""
        strokes = [{"type": kind, "value": key} for kind in ("keyDown", "keyUp")]
        self._request(
            "POST", "actions", actions=[{"type": "key", "id": "keys", "actions": strokes}]
        )

    def confirm(self) -> None:
        """Accept the page's confirmation dialog."""
        self.click("#confirm .main")
        self.until(lambda: not self.run("return document.getElementById('confirm')"), "closing")

    def size(self, width: int, height: int) -> None:
        """Set the size of the viewport."""
        parameters = {
            "width": width,
            "height": height,
            "deviceScaleFactor": 1,
            "mobile": width < 600,
        }
        self.command("Emulation.setDeviceMetricsOverride", **parameters)

    def command(self, name: str, /, **parameters: Any) -> Any:
        """Send a Chrome DevTools Protocol command and return its result."""
        return self._request("POST", "goog/cdp/execute", cmd=name, params=parameters)

    def set_color_scheme(self, scheme: str) -> None:
        """Emulate the "light" or "dark" color scheme."""
        feature = {"name": "prefers-color-scheme", "value": scheme}
        self.command("Emulation.setEmulatedMedia", features=[feature])

    def faults(self) -> dict[str, list[str]]:
        """Return the page's accessibility and layout faults in a light, wide window and in a dark,
        narrow one.
        """
        found = {}
        fields = []
        self.run("window.closedMenus = document.querySelectorAll('.menu:not([open])')")
        self.run("for (const each of document.querySelectorAll('details')) each.open = true")
        for width, scheme in ((1100, "light"), (390, "dark")):
            self.size(width, 800)
            self.set_color_scheme(scheme)
            if faults := self.run(FAULTS):
                found[scheme] = faults
            fields.append(self.run(FIELDS))
        if fields[0] != fields[1]:
            found["narrow"] = [f"{fields[1]} of {fields[0]} fields are shown"]
        self.size(1100, 800)
        self.set_color_scheme("light")
        self.run("for (const menu of window.closedMenus) menu.open = false")
        return found

    def screenshot(self, path: Path) -> None:
        """Save a screenshot of the window."""
        path.write_bytes(base64.b64decode(self._request("GET", "screenshot")))
