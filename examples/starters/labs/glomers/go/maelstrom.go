package main

// Messages to and from the tester: one JSON object per line on standard input and output.
//
// Sending does not wait for the receiver. Messages between nodes may be delayed, reordered or lost, and are
// not sent again. Print debug output to standard error only, as the package log does.

import (
	"encoding/json"
	"io"
	"log"
	"os"
	"time"
)

// Error codes.
const (
	Timeout      = 0
	NotSupported = 10
)

// Body is the body of a message to send.
type Body map[string]any

// Message is a message that has arrived. Decode gives access to the other fields of its body.
type Message struct {
	Src  string          `json:"src"`
	Body json.RawMessage `json:"body"`
	Header
}

// Header has the fields that all kinds of bodies share.
type Header struct {
	Type      string `json:"type"`
	MsgID     int    `json:"msg_id"`
	InReplyTo *int   `json:"in_reply_to"`
	Code      int    `json:"code"` // only if Type is "error"
}

// Decode unmarshals the body into the struct that target points to.
func (m Message) Decode(target any) {
	if err := json.Unmarshal(m.Body, target); err != nil {
		log.Fatalf("cannot decode %s: %v", m.Body, err)
	}
}

// Node dispatches messages. `init` sets ID and NodeIDs before any handler runs.
type Node struct {
	ID        string
	NodeIDs   []string
	handlers  map[string]func(Message)
	calls     map[int]func(Message)
	lastMsgID int
}

func NewNode() *Node {
	n := &Node{handlers: map[string]func(Message){}, calls: map[int]func(Message){}}
	n.Handle("init", func(request Message) {
		var body struct {
			ID      string   `json:"node_id"`
			NodeIDs []string `json:"node_ids"`
		}
		request.Decode(&body)
		n.ID, n.NodeIDs = body.ID, body.NodeIDs
		n.Reply(request, nil)
	})
	return n
}

func (n *Node) Handle(messageType string, handler func(request Message)) {
	n.handlers[messageType] = handler
}

func (n *Node) Send(dest string, body Body) {
	if err := json.NewEncoder(os.Stdout).Encode(Body{"src": n.ID, "dest": dest, "body": body}); err != nil {
		log.Fatal(err)
	}
}

// Reply answers with the request's type plus "_ok", unless the fields have a type.
func (n *Node) Reply(request Message, fields Body) {
	n.Send(request.Src, merge(Body{"type": request.Type + "_ok", "in_reply_to": request.MsgID}, fields))
}

// RPC calls onReply exactly once: with the reply, or after the timeout with an error of code Timeout.
// A request that has timed out may still take effect.
func (n *Node) RPC(dest string, body Body, timeout time.Duration, onReply func(reply Message)) {
	n.lastMsgID++
	msgID := n.lastMsgID
	n.calls[msgID] = onReply
	n.Send(dest, merge(body, Body{"msg_id": msgID}))
	After(timeout, func() {
		n.finish(msgID, Message{dest, []byte(`{"type":"error","code":0}`), Header{Type: "error", Code: Timeout}})
	})
}

// Run handles messages until standard input ends.
func (n *Node) Run() {
	go func() {
		for decoder := json.NewDecoder(os.Stdin); ; {
			var message Message
			if err := decoder.Decode(&message); err == io.EOF {
				Post(func() { os.Exit(0) })
				return
			} else if err != nil {
				log.Fatal(err)
			}
			message.Decode(&message.Header)
			Post(func() { n.dispatch(message) })
		}
	}()
	Run()
}

func (n *Node) dispatch(message Message) {
	if message.InReplyTo != nil {
		n.finish(*message.InReplyTo, message)
	} else if handler, ok := n.handlers[message.Type]; ok {
		handler(message)
	} else {
		n.Reply(message, Body{"type": "error", "code": NotSupported, "text": "no handler for " + message.Type})
	}
}

func (n *Node) finish(msgID int, reply Message) {
	if onReply, ok := n.calls[msgID]; ok {
		delete(n.calls, msgID)
		onReply(reply)
	}
}

func merge(bodies ...Body) Body {
	merged := Body{}
	for _, body := range bodies {
		for name, value := range body {
			merged[name] = value
		}
	}
	return merged
}
