#!/usr/bin/env python3
"""Takes a picture of a live page for the handbook or the README, from a server that is already under load.

    seriatim bench tx --connections 2 --rate 4000 --burst 20 --arrivals poisson --keys 200000 --secs 330 &
    verify/page/picture.py http://127.0.0.1:7601/ docs/images/live-page.png

    verify/page/shop.py --secs 400 &
    verify/page/picture.py http://127.0.0.1:7651/ docs/images/table-page.png --height 885

Needs `chromium`, `chromedriver` and `pngquant` on the path.
"""

import argparse
import subprocess
import time
from pathlib import Path

from browser import chromium


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("url", help="the server's admin port, as http://HOST:PORT/")
    parser.add_argument("file", type=Path, help="the PNG to write")
    parser.add_argument("--secs", type=float, default=300, help="how long the charts collect samples first")
    parser.add_argument("--height", type=int, default=720, help="the height of the picture in pixels")
    arguments = parser.parse_args()
    with chromium() as browser:
        browser.resize(1100, arguments.height)
        browser.prefer("light")
        browser.call("POST", "/url", {"url": arguments.url})
        time.sleep(arguments.secs)
        browser.screenshot(arguments.file)
    subprocess.run(["pngquant", "--force", "--nofs", "--output", arguments.file, "64", arguments.file], check=True)


if __name__ == "__main__":
    main()
