package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"time"
)

// echo answers datagrams.
func echo(address string) error {
	conn, err := net.ListenPacket("udp", address)
	for buffer := make([]byte, 1<<16); err == nil; {
		var n int
		var from net.Addr
		if n, from, err = conn.ReadFrom(buffer); err == nil {
			reply := bytes.Clone(buffer[:n])
			time.AfterFunc(*delay, func() { _, _ = conn.WriteTo(reply, from) }) // the client reports a loss
		}
	}
	return err
}

// requester returns a function that makes one request to udp://HOST:PORT, to etcd at http://HOST:PORT/PATH,
// or to the master that sentinel://HOST:PORT names. It returns nil for any other target.
func requester(target string, lasting bool) func() error {
	scheme, address, _ := strings.Cut(target, "://")
	var flow net.Conn
	client, n := &http.Client{Transport: &http.Transport{DisableKeepAlives: !lasting}}, 0
	return map[string]func() error{
		"udp": func() (err error) {
			if flow == nil || !lasting {
				if flow, err = net.Dial("udp", address); err != nil {
					return err
				}
			}
			if n++; !lasting {
				defer flow.Close()
			}
			return ping(flow, fmt.Sprintf("%*d", *size, n))
		},
		"http": func() error {
			response, err := client.Post(target, "application/json", strings.NewReader(`{"key": "AA=="}`))
			if err != nil {
				return err
			}
			defer response.Body.Close()
			body, err := io.ReadAll(response.Body)
			if response.StatusCode != http.StatusOK {
				return fmt.Errorf("%s: %s", response.Status, body)
			}
			return err
		},
		"sentinel": func() error {
			reply, err := command(address, "SENTINEL get-master-addr-by-name main")
			if len(reply) == 5 {
				reply, err = command(reply[2]+":"+reply[4], "SET written 1")
			}
			if fmt.Sprint(reply) != "[+OK]" {
				return cmp.Or(err, fmt.Errorf("got %q", reply))
			}
			return nil
		},
	}[scheme]
}

// ping repeats a datagram once, because a reply that is in flight when its flow is repointed can be lost.
func ping(flow net.Conn, text string) (err error) {
	reply := make([]byte, len(text)+1)
	for _, timeout := range []time.Duration{200 * time.Millisecond, time.Minute} {
		_, err = io.WriteString(flow, text)
		err = errors.Join(err, flow.SetReadDeadline(time.Now().Add(timeout)))
		for n := 0; err == nil && string(reply[:n]) != text; {
			n, err = flow.Read(reply)
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
	}
	return err
}

// command returns the lines of a short reply of Redis.
func command(address, text string) ([]string, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	reply := make([]byte, 500)
	_, err = io.WriteString(conn, text+"\r\n")
	n, unread := conn.Read(reply)
	return strings.Fields(string(reply[:n])), cmp.Or(err, unread)
}
