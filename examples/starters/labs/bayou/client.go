package main

// One client of the Bayou lab: `client <id> <port>`.
//
// Clients and servers share one range of ids, so a client reaches a server like any other peer.

import (
	"log"
	"strings"
)

type Client struct {
	id     int
	peers  *Peers
	master *Master
}

func StartClient(id, port int) {
	c := &Client{id: id}
	c.peers = NewPeers(id, c)
	c.master = NewMaster(port, c.onCommand)
}

func (c *Client) onCommand(line string) {
	words := strings.Split(line, " ")
	switch name, args := words[0], words[1:]; name {
	case "add":
		c.write(Number(args[2]), args[0], args[1])
	case "delete":
		c.write(Number(args[1]), args[0], "")
	case "get":
		c.read(Number(args[1]), args[0])
	default:
		// The grader shows standard error when a test fails, so log anything unexpected.
		log.Printf("client %d: unknown command %q", c.id, line)
	}
}

// write adds the song, or deletes it if the URL is empty.
func (c *Client) write(server int, song, url string) {
	// TODO (promise 3): Send the write to the server, and remember what this client has written.
}

func (c *Client) read(server int, song string) {
	// TODO (promise 3): Ask the server, and answer `getResp <song>:<url>`, with ERR_KEY or ERR_DEP in
	// place of the URL where the assignment says so.
	c.master.Send("getResp " + song + ":ERR_KEY") // placeholder
}

func (c *Client) OnMessage(sender int, message string) {
	// TODO (promise 3): Handle the server's reply. Finish one request before you send the next, so that a
	// read knows about the write before it.
}

func (c *Client) OnPeerUp(peer int) {
	// TODO: A message to a server that is not up yet is dropped. Send a waiting request now.
}

func (c *Client) OnPeerDown(peer int) {
	// TODO ("Fault model"): The request or its reply may be lost. A server must log a repeated write only
	// once.
}
