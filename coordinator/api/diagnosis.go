package api

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"
)

// Metrics returns those of whichever server answers, in the text format of Prometheus.
func (c *Client) Metrics(ctx context.Context) (text []byte, err error) {
	err = c.patiently(ctx, func(base string) error {
		resp, err := c.send(ctx, http.MethodGet, base+"/metrics", nil, nil)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		text, err = io.ReadAll(io.LimitReader(resp.Body, MaxDocumentBytes))
		return err
	})
	return text, err
}

// ClockAhead returns by how much at least this machine's clock is ahead of that of whichever server answers; negative: behind.
// Servers tell whole seconds, so less than a second and the time of a request may go unnoticed.
func (c *Client) ClockAhead(ctx context.Context) (ahead time.Duration, err error) {
	err = c.patiently(ctx, func(base string) error {
		asked := time.Now()
		resp, err := c.send(ctx, http.MethodGet, base+"/v1/status", nil, nil)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		told, err := http.ParseTime(resp.Header.Get("Date"))
		if err != nil {
			return fmt.Errorf("reading the coordinator's time: %w", err)
		}
		ahead = max(asked.Sub(told.Add(time.Second)), 0) + min(time.Since(told), 0)
		return nil
	})
	return ahead, err
}
