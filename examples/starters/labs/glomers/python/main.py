"""A node for the Gossip Glomers. It solves challenge 1; see "Challenges" in ASSIGNMENT.md for the others.

maelstrom.py sends messages, and loop.py has timers. Handlers run one at a time and must not block.
"""

from maelstrom import Message, Node

node = Node()


def on_echo(request: Message) -> None:
    node.reply(request, echo=request.body["echo"])


node.handle("echo", on_echo)
# TODO (challenge 2): Handle `generate`. "Messages" in ASSIGNMENT.md lists the fields of each request.
# TODO (challenge 3): Handle `topology`, `broadcast` and `read`. Reach other nodes with `node.rpc`.
# TODO (challenges 4 to 6): `node.rpc` also reaches the stores `seq-kv` and `lin-kv`.
node.run()
