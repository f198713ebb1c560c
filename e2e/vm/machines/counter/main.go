// Command counter serves two of Redis's inline commands, INCR and ECHO, so that one client can verify it and Redis.
//
//	counter ADDRESS
package main

import (
	"bufio"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"sync"
)

var (
	mu     sync.Mutex
	counts = make(map[string]int)
)

func main() {
	listener, err := net.Listen("tcp", os.Args[1])
	for err == nil {
		var conn net.Conn
		if conn, err = listener.Accept(); err == nil {
			go serve(conn)
		}
	}
	log.Fatal(err)
}

func serve(conn net.Conn) {
	defer conn.Close()
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		command, word, _ := strings.Cut(lines.Text(), " ")
		reply := fmt.Sprintf("$%d\r\n%s\r\n", len(word), word)
		if command == "INCR" {
			mu.Lock()
			counts[word]++
			reply = fmt.Sprintf(":%d\r\n", counts[word])
			mu.Unlock()
		}
		if _, err := conn.Write([]byte(reply)); err != nil {
			return
		}
	}
}
