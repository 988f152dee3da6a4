// Package late has bugs that need one goroutine to be late at one line. FIXED=1 selects the correct variants.
package late

import (
	"os"
	"sync"
	"time"
)

var isFixed = os.Getenv("FIXED") != ""

// A Desk issues tickets while it is on duty. Only one desk is on duty in each shift.
type Desk struct {
	mu       sync.Mutex
	shift    int
	isOnDuty bool
	issued   func(shift int)
}

func (d *Desk) Work() {
	for {
		time.Sleep(400 * time.Millisecond)
		d.mu.Lock()
		isOnDuty := d.isOnDuty
		d.mu.Unlock()
		if isOnDuty {
			d.issue()
		}
	}
}

func (d *Desk) issue() {
	d.mu.Lock() // STALE: the shift may have changed since Work has looked.
	defer d.mu.Unlock()
	if d.isOnDuty || !isFixed {
		d.issued(d.shift)
	}
}

func (d *Desk) IssueSoon() {
	go d.issue()
}

func (d *Desk) BeginShift(shift int, isOnDuty bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.shift, d.isOnDuty = shift, isOnDuty
}
