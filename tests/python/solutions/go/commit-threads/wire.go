package main

import (
	"fmt"
	"log"
	"net"
	"strconv"
)

const peerPort = 20000

// listen binds the port and returns. Each connection gets a goroutine.
func listen(port int, serve func(net.Conn)) {
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	check(err)
	go func() {
		for {
			conn, err := listener.Accept()
			check(err)
			go serve(conn)
		}
	}()
}

func dial(peer int) (net.Conn, error) {
	return net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", peerPort+peer))
}

func numbers(words []string) []int {
	var values []int
	for _, word := range words {
		value, err := strconv.Atoi(word)
		check(err)
		values = append(values, value)
	}
	return values
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
