// Two goroutines count to 200 in rounds. The argument names the way in which they do it.
package main

import (
	"fmt"
	"os"
	"sync"
	"time"
)

var (
	locks [2]sync.Mutex
	items []int
)

func increment(own int, done chan bool) {
	switch os.Args[1] {
	case "correct":
		locks[0].Lock()
		items = append(items, own)
		locks[0].Unlock()
	case "racy":
		items = append(items, own) // RACE
	default:
		locks[own].Lock()
		locks[1-own].Lock() // DEADLOCK
		items = append(items, own)
		locks[0].Unlock()
		locks[1].Unlock()
	}
	done <- true
}

func main() {
	// Otherwise the runtime would notice a deadlock itself.
	go time.Sleep(time.Hour)
	done := make(chan bool, 2)
	for round := 0; round < 100; round++ {
		time.Sleep(5 * time.Millisecond)
		go increment(0, done)
		go increment(1, done)
		<-done
		<-done
	}
	fmt.Println(len(items))
}
