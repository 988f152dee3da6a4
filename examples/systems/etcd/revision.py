#!/usr/bin/env python3
"""revision.py ADDRESS: creates and deletes keys, compacts the history, and checks that no revision is used twice."""

import base64
import json
import random
import sys
import time
import urllib.request
from http.client import HTTPException


def call(method: str, **fields: object) -> int | None:
    """Returns the store's revision, unless the request fails."""
    url = f"http://{sys.argv[1]}/v3/kv/{method}"
    try:
        with urllib.request.urlopen(url, json.dumps(fields).encode(), timeout=2) as reply:
            return int(json.load(reply)["header"]["revision"])
    except (OSError, HTTPException):
        return None


latest = 0
for _ in range(40):
    key = base64.b64encode(random.randbytes(3)).decode()
    for method in ["put", "deleterange", "compaction"][: random.randint(2, 3)]:
        revision = call(method, revision=latest) if method == "compaction" else call(method, key=key)
        if revision is not None:
            if revision < latest or (revision == latest and method == "put"):
                sys.exit(f"the revision was {latest}, and is {revision} after a later {method}")
            latest = revision
        time.sleep(random.uniform(0, 0.25))
