// Dump decodes the checkpoint on standard input and prints its content as JSON.
// It is built against both a release and the working tree, so it may use only
// released APIs.
package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"

	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/checkpoint/standin"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
	"github.com/pagurus-project/pagurus/pageserver/pagetest"
)

func main() {
	ctx := context.Background()
	file, err := io.ReadAll(os.Stdin)
	check(err)
	header, err := checkpoint.Verify(bytes.NewReader(file))
	check(err)
	reader, err := checkpoint.NewReader(bytes.NewReader(file))
	check(err)
	source, conn := net.Pipe()
	go func() { check(standin.Play(ctx, source, reader)) }()

	content := map[string]any{"header": header}
	var memory pagetest.Memory
	check(wire.WriteReply(conn, wire.Reply{Kind: wire.Welcome}))
	receiver := pageserver.NewReceiver(conn, &memory, pageserver.ReceiverOptions{})
	for {
		message, err := receiver.Next(ctx)
		if errors.Is(err, io.EOF) {
			break
		}
		check(err)
		if message.Kind == wire.KindState {
			content["image"], _, err = wire.DecodeState(message.Payload, nil)
			check(err)
			check(wire.WriteReply(conn, wire.Reply{Kind: wire.Prepared}))
		}
	}
	for _, run := range memory.Runs() {
		for i := range run.Pages {
			page := run.First + pageserver.PageNo(i)
			content[fmt.Sprintf("page %d/%d", run.Space, page)] = fmt.Sprintf("%x", sha256.Sum256(memory.Page(run.Space, page)))
		}
	}
	check(json.NewEncoder(os.Stdout).Encode(content))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
