// Files that survive a power loss. Only one goroutine at a time may save a file.

package main

import (
	"encoding/json"
	"log"
	"os"
)

// save stores the exported fields of a value durably. A crash meanwhile leaves the old value or the new one.
func save(name string, value any) {
	data, err := json.Marshal(value)
	must(err)
	must(os.WriteFile(name+".new", data, 0o644))
	syncPath(name + ".new")
	must(os.Rename(name+".new", name))
	syncPath(".")
}

// load reads the value that was saved last into a pointer, and reports whether there is one.
func load(name string, value any) bool {
	data, err := os.ReadFile(name)
	if os.IsNotExist(err) {
		return false
	}
	must(err)
	// The last process may have been killed between its rename and its sync.
	syncPath(".")
	must(json.Unmarshal(data, value))
	return true
}

func syncPath(path string) {
	file, err := os.Open(path)
	must(err)
	defer file.Close()
	must(file.Sync())
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
