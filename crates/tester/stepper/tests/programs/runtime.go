// Uses Go's timers, scheduler, garbage collector and randomized maps.
package main

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"time"
)

func main() {
	var stop int32
	done := make(chan int)
	// This goroutine never blocks, so the others run only if the runtime preempts it with a signal.
	go func() {
		for atomic.LoadInt32(&stop) == 0 {
			time.Now()
		}
		done <- 0
	}()
	time.Sleep(50 * time.Millisecond)
	runtime.GC()
	atomic.StoreInt32(&stop, 1)
	<-done
	numbers := map[int]bool{}
	for number := 0; number < 30; number++ {
		numbers[number] = true
	}
	time.Sleep(time.Hour)
	for number := range numbers {
		fmt.Print(number, " ")
	}
	fmt.Println(time.Now().UnixNano())
}
