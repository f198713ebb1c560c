package standin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/pagurus-project/pagurus/migrate/wire"
)

// Play gives a shell that has been reserved what a file holds (checkpoint.Reader), as a source would. It returns nil
// when the shell is prepared and the file was read to its end: what has come is right then. After an error the shell
// is to be released, which ends the connection.
func Play(ctx context.Context, conn net.Conn, pages io.Reader) error {
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	prepared := make(chan error, 1)
	go listen(conn, prepared)
	_, err := io.Copy(conn, pages)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil && !errors.Is(err, io.ErrClosedPipe): // else the shell has said why
		return err
	}
	select {
	case said := <-prepared: // which comes before the end of the connection
		if said == nil && err != nil { // it has hung up before the file's end
			_, said = io.Copy(io.Discard, pages)
		}
		return said
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// listen hears what the shell says, to the end of the connection.
func listen(conn net.Conn, prepared chan<- error) {
	for {
		reply, err := wire.ReadReply(conn)
		switch {
		case err != nil:
			err = fmt.Errorf("reading the restore's reply: %w", err)
		case reply.Kind == wire.Failed:
			err = errors.New(reply.Reason)
		case reply.Kind != wire.Prepared:
			continue
		}
		select {
		case prepared <- err:
		default: // that was said
		}
		if err != nil {
			return
		}
	}
}
