package addresses_test

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/addresses"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// A parrot is a host that answers each list of addresses with the same bytes.
type parrot struct {
	host
	answer []byte
}

func (p *parrot) Agent(string) (migratev1.AgentClient, error) { return p, nil }

func (p *parrot) SetAddresses(context.Context, *migratev1.SetAddressesRequest, ...grpc.CallOption) (*migratev1.SetAddressesResponse, error) {
	var resp migratev1.SetAddressesResponse
	return &resp, proto.Unmarshal(p.answer, &resp)
}

// Whatever a host answers: its operator is told briefly, and its address is free again just if he was told so.
func FuzzAnswers(f *testing.F) {
	for _, address := range []string{"10.0.0.100", "10.0.0.101", "::ffff:10.0.0.100", strings.Repeat("x", 5000)} {
		data, err := proto.Marshal(&migratev1.SetAddressesResponse{Failures: []*migratev1.AddressFailure{{Address: address, Reason: strings.Repeat("y", 5000)}}})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, answer []byte) {
		synctest.Test(t, func(t *testing.T) {
			l, p := &log{ledger: migrate.NewLedger(0)}, netip.MustParsePrefix("10.0.0.100/24")
			k := addresses.New(l, &parrot{answer: answer}, func() []member.Member { return nil }, slog.New(slog.DiscardHandler))
			l.changed = k.Changed
			defer lead(t, k)()
			if _, err := k.Add(t.Context(), p, "a"); err != nil && (!errors.Is(err, addresses.ErrPending) || len(err.Error()) > 3000) {
				t.Errorf("adding it: %v", err)
			}
			if a, err := k.Remove(t.Context(), p.Addr()); err != nil || a.Leaving != (len(k.Addresses()) == 1) {
				t.Errorf("removing it: %+v, %v; the log has %+v", a, err, k.Addresses())
			}
		})
	})
}
