// A pump refills a tank, and sleeps while that is full. Each draw rings a bell, which only a sleeping pump hears.
// The next draw makes up for a missed ring, unless the pump has stood still until the tank is empty.
package tank

import (
	"sync/atomic"
	"testing"
	"time"
)

var (
	level int32
	bell  = make(chan struct{})
)

func pump() {
	for {
		if atomic.LoadInt32(&level) < 8 {
			atomic.AddInt32(&level, 1)
			continue
		}
		<-bell // RACE
	}
}

func draw() bool {
	if atomic.LoadInt32(&level) == 0 {
		return false
	}
	atomic.AddInt32(&level, -1)
	select {
	case bell <- struct{}{}:
	default:
	}
	return true
}

func TestTheTankIsRefilled(t *testing.T) {
	go pump()
	for drawn, misses := 0, 0; drawn < 30; {
		time.Sleep(4 * time.Millisecond)
		if draw() {
			drawn, misses = drawn+1, 0
		} else if misses++; misses == 100 {
			t.Fatal("the pump sleeps beside an empty tank")
		}
	}
}
