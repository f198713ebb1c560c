package hooks

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// maxDetailBytes is what is kept of an answer.
const maxDetailBytes = 400

// call is what all hooks are told at a point.
func (k *Keeper) call(r migrate.Record, l migrate.HookLog, point migrate.Point) migrate.HookCall {
	call := migrate.HookCall{
		Point: point, At: time.Now().UTC(),
		Migration: r.ID, State: r.State, Rehearsal: r.Options.Rehearse, By: r.By, Cause: r.Terms.Cause,
		Process: l.Process, From: k.source(r), To: k.destination(r), Now: k.now(r), Addresses: l.Addresses,
		MaxDowntimeMS: migrate.Milliseconds(r.Options.MaxDowntime), PredictedDowntimeMS: l.PredictedDowntimeMS,
	}
	if len(r.Addresses) > 0 { // preflight has looked once more
		call.Addresses = r.Addresses
	}
	if point.Last() {
		call.Reason, call.DowntimeMS = cmp.Or(r.Reason, migrate.Briefly(r.Blockers)), r.Measured.DowntimeMS
		call.Incomplete = r.Report().Incomplete
	}
	return call
}

func (k *Keeper) source(r migrate.Record) migrate.Place {
	return migrate.Place{Host: r.From, Address: k.config.Address(r.From), PID: r.PID}
}

func (k *Keeper) destination(r migrate.Record) migrate.Place {
	return migrate.Place{Host: r.To, Address: k.config.Address(r.To), PID: cmp.Or(r.ToPID, r.PID)}
}

// now is where the process is; nil if it has ended, or was lost with its host.
func (k *Keeper) now(r migrate.Record) *migrate.Place {
	switch {
	case r.State == migrate.StateLost, r.InPostCopy() && r.Target == migrate.OutcomeFenced:
		return nil
	case r.Target == migrate.OutcomeRunning:
		return new(k.destination(r))
	case r.Source == migrate.OutcomeKilled, r.Source == migrate.OutcomeEnded, r.Source == migrate.OutcomeFenced:
		return nil
	}
	return new(k.source(r))
}

// A veto is a hook's word that a migration is not to go on, and its reason.
type veto string

func (v veto) Error() string { return cmp.Or(string(v), "no reason given") }

// try calls a hook once. The error is a veto, or says how it has failed.
func (k *Keeper) try(ctx context.Context, limit time.Duration, h migrate.Hook, call migrate.HookCall, body []byte) (err error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if h.URL != "" {
		err = k.post(ctx, h, call.ID, body)
	} else {
		err = k.runProgram(ctx, h, call, body)
	}
	if _, vetoed := errors.AsType[veto](err); err != nil && !vetoed && ctx.Err() != nil {
		return fmt.Errorf("no answer within %v", h.Timeout)
	}
	return err
}

// newClient follows no redirection, and asks no proxy: a signed request goes where the operator has said.
func newClient() *http.Client {
	return &http.Client{
		Transport:     &http.Transport{IdleConnTimeout: time.Minute, MaxResponseHeaderBytes: 64 << 10},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// post signs as Standard Webhooks 1.0.0 says (standardwebhooks.com), for which receivers have libraries.
func (k *Keeper) post(ctx context.Context, h migrate.Hook, id string, body []byte) error {
	key, err := h.Key()
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, h.URL, bytes.NewReader(body))
	if err != nil {
		return err
	}
	at := strconv.FormatInt(time.Now().Unix(), 10)
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Webhook-Id", id)
	req.Header.Set("Webhook-Timestamp", at)
	req.Header.Set("Webhook-Signature", sign(key, id, at, body))
	resp, err := k.client.Do(req)
	if failure, ok := errors.AsType[*url.Error](err); ok {
		return failure.Err // without the URL: who sees the migration may not see hooks
	} else if err != nil {
		return err
	}
	defer resp.Body.Close()
	said, _ := io.ReadAll(io.LimitReader(resp.Body, maxDetailBytes)) // the status is the answer
	switch {
	case resp.StatusCode/100 == 2:
		return nil
	case resp.StatusCode == http.StatusConflict:
		return veto(strings.Join(strings.Fields(strings.ToValidUTF8(string(said), "?")), " "))
	}
	return fmt.Errorf("HTTP status %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
}

func sign(key []byte, id, timestamp string, body []byte) string {
	mac := hmac.New(sha256.New, key)
	fmt.Fprintf(mac, "%s.%s.%s", id, timestamp, body)
	return "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

func (k *Keeper) runProgram(ctx context.Context, h migrate.Hook, call migrate.HookCall, body []byte) error {
	host := h.Host
	switch {
	case host == migrate.AtDestination, host == "" && (call.Point == migrate.PreResume || call.Point == migrate.PostMove):
		host = call.To.Host
	case host == migrate.AtSource, host == "":
		host = call.From.Host
	}
	return k.runOn(ctx, host, &migratev1.RunHookRequest{Program: h.Program, Point: string(call.Point), Call: body, Migration: call.Migration})
}

func (k *Keeper) runOn(ctx context.Context, host string, req *migratev1.RunHookRequest) error {
	agent, err := k.config.Agents.Agent(host)
	if err != nil {
		return err
	}
	resp, err := agent.RunHook(ctx, req)
	switch {
	case status.Code(err) == codes.Unimplemented:
		return fmt.Errorf("the agent on %s does not support hooks: upgrade it", host)
	case err != nil:
		return fmt.Errorf("on %s: %s", host, scheduler.Message(err))
	case resp.GetVetoed():
		return veto(resp.GetReason())
	}
	return nil
}
