package agent

import (
	"testing"

	"github.com/fxamacker/cbor/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pagurus-project/pagurus/migrate/image"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// What a later release asks for is not done by halves.
func TestOrdersOfALaterRelease(t *testing.T) {
	c := newCluster(t)
	later := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1)

	m := c.newMove("m1")
	m.options, m.page = &migratev1.Options{}, "127.0.0.1:1"
	m.options.ProtoReflect().SetUnknown(later)
	_, err := c.a.orders.Inspect(t.Context(), &migratev1.InspectRequest{Pid: pid, Options: m.options})
	mustCode(t, err, codes.Unimplemented)
	_, err = c.b.orders.Reserve(t.Context(), m.reserveRequest())
	mustCode(t, err, codes.Unimplemented)
	_, err = c.a.orders.Start(t.Context(), m.startRequest())
	mustCode(t, err, codes.Unimplemented)

	m.options = nil
	for field, value := range map[string]byte{"version": image.Version + 1, "of a later release": 1} {
		req := m.reserveRequest()
		var fields map[string]cbor.RawMessage
		if err := cbor.Unmarshal(req.GetInventory(), &fields); err != nil {
			t.Fatal(err)
		}
		fields[field] = cbor.RawMessage{value} // a small number is one byte
		if req.Inventory, err = cbor.Marshal(fields); err != nil {
			t.Fatal(err)
		}
		_, err = c.b.orders.Reserve(t.Context(), req)
		mustCode(t, err, codes.Unimplemented)
	}
	m.mustBeClean()

	// Beside the options it may say what does not have to be heard.
	req := &migratev1.InspectRequest{Pid: pid}
	req.ProtoReflect().SetUnknown(later)
	_, err = c.a.orders.Inspect(t.Context(), req)
	mustCode(t, err, codes.OK)
}
