package main

import (
	"fmt"
	"net"
	"os"
	"time"
)

func pay(bank net.Conn, paid *os.File) {
	status, _ := paid.Stat()
	fmt.Fprintf(bank, "charge %d", status.Size()) // CHARGES
	time.Sleep(200 * time.Millisecond)
	paid.WriteString("x") // NOTES
}

func main() {
	bank, _ := net.Dial("udp", "bank:8000")
	paid, _ := os.OpenFile("paid", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	for {
		time.Sleep(50 * time.Millisecond)
		pay(bank, paid)
	}
}
