// A node for the Gossip Glomers. It solves challenge 1; see "Challenges" in ASSIGNMENT.md for the others.
//
// maelstrom.go sends messages, and loop.go has timers. Handlers run one at a time and must not block.
package main

func main() {
	node := NewNode()
	node.Handle("echo", func(request Message) {
		var body struct {
			Echo any `json:"echo"`
		}
		request.Decode(&body)
		node.Reply(request, Body{"echo": body.Echo})
	})
	// TODO (challenge 2): Handle `generate`. "Messages" in ASSIGNMENT.md lists the fields of each request.
	// TODO (challenge 3): Handle `topology`, `broadcast` and `read`. Reach other nodes with `node.RPC`.
	// TODO (challenges 4 to 6): `node.RPC` also reaches the stores `seq-kv` and `lin-kv`.
	node.Run()
}
