// Counts the updates that goroutines lose by reading and writing a total around a call, without a lock.
package main

import (
	"fmt"
	"os"
	"sync"
)

func main() {
	log, _ := os.Create("log")
	var group sync.WaitGroup
	total := 0
	for worker := 0; worker < 2; worker++ {
		group.Add(1)
		go func() {
			defer group.Done()
			for round := 0; round < 50; round++ {
				seen := total
				log.WriteString("add\n")
				total = seen + 1
			}
		}()
	}
	group.Wait()
	fmt.Println(100 - total)
}
