// A server of the sharded store. post calls another server, and save and load keep state across crashes.
package main

import (
	"log"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync"
)

const shards = 8

type server struct {
	me        int
	addresses []string
	lock      sync.Mutex
	owned     [shards]bool
}

func main() {
	s := &server{me: integer(os.Args[1]), addresses: strings.Split(os.Args[2], ",")}
	for shard := range s.owned {
		s.owned[shard] = shard%len(s.addresses) == s.me
	}
	// TODO (stage 3): load the saved state, and resume the moves that a crash has interrupted.
	log.Fatal(serve(s.addresses[s.me], s.handle))
}

func (s *server) handle(method string, path []string, query url.Values, body string) (int, string) {
	s.lock.Lock()
	defer s.lock.Unlock()
	switch {
	case path[0] == "keys" && method == http.MethodGet:
		return s.get(integer(path[1]))
	case path[0] == "keys":
		return s.append(integer(path[1]), body, query.Get("client"), integer(query.Get("number")))
	case len(path) == 3 && path[2] == "move":
		return s.move(integer(path[1]), integer(query.Get("to")))
	}
	// TODO (stage 2): handle your own requests between servers.
	return http.StatusNotFound, ""
}

func (s *server) get(key int) (int, string) {
	if !s.owned[key%shards] {
		return http.StatusMisdirectedRequest, ""
	}
	// TODO (stage 1): return the key's value.
	return http.StatusOK, ""
}

func (s *server) append(key int, text, client string, number int) (int, string) {
	// TODO (stage 1): append the text, unless this request has been applied before.
	return http.StatusNotImplemented, "not implemented"
}

func (s *server) move(shard, to int) (int, string) {
	// TODO (stage 2): stop serving the shard, and hand it over in another goroutine.
	return http.StatusNotImplemented, "not implemented"
}

func integer(text string) int {
	value, err := strconv.Atoi(text)
	if err != nil {
		panic(err)
	}
	return value
}
