// The Go version of main.py.
package main

import (
	"fmt"
	"os"
	"strings"
	"time"
)

type probe struct{ master *Master }

func (p *probe) OnMessage(sender int, text string) {
	p.master.Send(fmt.Sprint("message ", sender, " ", text))
}
func (p *probe) OnPeerUp(peer int)   { p.master.Send(fmt.Sprint("up ", peer)) }
func (p *probe) OnPeerDown(peer int) { p.master.Send(fmt.Sprint("down ", peer)) }

func main() {
	p := &probe{}
	journal := OpenJournal(Number(os.Args[1]))
	peers := NewPeers(Number(os.Args[1]), p)
	p.master = NewMaster(Number(os.Args[2]), func(line string) {
		words := strings.SplitN(line, " ", 3)
		number, text := Number(words[1]), words[2]
		fire := func() { p.master.Send("timer " + text) }
		switch words[0] {
		case "send":
			peers.Send(number, text)
		case "append":
			journal.Append(text)
		case "after":
			After(time.Duration(number)*time.Millisecond, fire)
		case "cancel":
			After(time.Duration(number)*time.Millisecond, fire).Cancel()
		case "peers":
			p.master.Send("peers " + strings.ReplaceAll(strings.Trim(fmt.Sprint(peers.Up()), "[]"), " ", ","))
		case "crash":
			peers.Send(number, text)
			Crash()
		}
	})
	p.master.Send("recovered " + strings.Join(journal.Recovered, "|"))
	Run()
}
