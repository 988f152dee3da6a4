// Kafka-style logs on one node, with a goroutine per request.
//
// The table of logs, each log and standard output have their own locks. No goroutine holds two at once.
package main

import (
	"encoding/json"
	"io"
	"log"
	"os"
	"sync"
)

type object = map[string]any

type request struct {
	Src, Dest string
	Body      struct {
		Type    string
		MsgID   int `json:"msg_id"`
		Key     string
		Msg     int
		Keys    []string
		Offsets map[string]int
	}
}

type topic struct {
	lock      sync.Mutex
	messages  []int
	committed int // -1 before the first commit.
}

func (t *topic) add(message int) int {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.messages = append(t.messages, message)
	return len(t.messages) - 1
}

func (t *topic) read(from int) [][2]int {
	t.lock.Lock()
	defer t.lock.Unlock()
	entries := [][2]int{}
	for offset := from; offset < len(t.messages); offset++ {
		entries = append(entries, [2]int{offset, t.messages[offset]})
	}
	return entries
}

func (t *topic) commit(offset int) {
	t.lock.Lock()
	defer t.lock.Unlock()
	if offset > t.committed {
		t.committed = offset
	}
}

func (t *topic) lastCommitted() int {
	t.lock.Lock()
	defer t.lock.Unlock()
	return t.committed
}

type node struct {
	topicsLock sync.Mutex
	topics     map[string]*topic

	outputLock sync.Mutex
	output     *json.Encoder
}

func (n *node) topic(key string) *topic {
	n.topicsLock.Lock()
	defer n.topicsLock.Unlock()
	if n.topics[key] == nil {
		n.topics[key] = &topic{committed: -1}
	}
	return n.topics[key]
}

func (n *node) handle(r request) {
	reply := object{"type": r.Body.Type + "_ok", "in_reply_to": r.Body.MsgID}
	switch r.Body.Type {
	case "init":
	case "send":
		reply["offset"] = n.topic(r.Body.Key).add(r.Body.Msg)
	case "poll":
		messages := object{}
		for key, from := range r.Body.Offsets {
			messages[key] = n.topic(key).read(from)
		}
		reply["msgs"] = messages
	case "commit_offsets":
		for key, offset := range r.Body.Offsets {
			n.topic(key).commit(offset)
		}
	case "list_committed_offsets":
		offsets := object{}
		for _, key := range r.Body.Keys {
			if offset := n.topic(key).lastCommitted(); offset >= 0 {
				offsets[key] = offset
			}
		}
		reply["offsets"] = offsets
	default:
		log.Fatalf("unknown request %q", r.Body.Type)
	}
	n.outputLock.Lock()
	defer n.outputLock.Unlock()
	if err := n.output.Encode(object{"src": r.Dest, "dest": r.Src, "body": reply}); err != nil {
		log.Fatal(err)
	}
}

func main() {
	n := &node{topics: map[string]*topic{}, output: json.NewEncoder(os.Stdout)}
	input := json.NewDecoder(os.Stdin)
	for {
		var r request
		if err := input.Decode(&r); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		go n.handle(r)
	}
}
