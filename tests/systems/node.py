"""The side of a client that faces the workload."""

import json
import sys


def serve(handle):
    for line in sys.stdin:
        message = json.loads(line)
        request = message["body"]
        try:
            reply = {
                "type": request["type"] + "_ok",
                **({} if request["type"] == "init" else handle(request)),
            }
        except (OSError, ValueError) as error:
            # Code 13 says that the request may or may not have taken effect.
            reply = {"type": "error", "code": 13, "text": str(error)}
        reply["in_reply_to"] = request["msg_id"]
        print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)
