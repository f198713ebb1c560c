package target_test

import (
	"encoding/json"
	"net/netip"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/migrate/target"
)

const (
	latin1Path = "/run/caf\xe9"
	longList   = 1<<17 + 1 // above the CBOR library's default limit
)

// fill sets every exported field below v, and every string to latin1Path.
func fill(v reflect.Value) {
	switch {
	case !v.CanSet():
	case v.Type() == reflect.TypeFor[netip.Addr]():
		v.Set(reflect.ValueOf(netip.MustParseAddr("192.0.2.1")))
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString(latin1Path)
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case v.Kind() == reflect.Struct:
		for field, value := range v.Fields() {
			if field.Tag.Get("json") != "-" {
				fill(value)
			}
		}
	}
}

func filled[T any]() (v T) {
	fill(reflect.ValueOf(&v).Elem())
	return v
}

func checkJSONRoundTrip[T any](t *testing.T, want T) {
	t.Helper()
	var got T
	text, err := json.Marshal(want)
	if err == nil {
		err = json.Unmarshal(text, &got)
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%T does not survive the journal (error: %v)", want, err)
	}
}

func TestPlansRoundTrip(t *testing.T) {
	checkJSONRoundTrip(t, filled[source.Plan]())
	checkJSONRoundTrip(t, filled[target.Plan]())
	checkJSONRoundTrip(t, source.Plan{Connections: make(netsock.Connections, longList)})
}

func TestArrivalRoundTrip(t *testing.T) {
	for name, want := range map[string]lifecycle.Arrival{
		"names":     filled[lifecycle.Arrival](),
		"long list": {Connections: make([]netsock.Connection, longList)},
	} {
		path := filepath.Join(t.TempDir(), "arrival")
		if err := want.Save(path); err != nil {
			t.Fatal(err)
		}
		if got, err := lifecycle.LoadArrival(path); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: the saved state does not load (error: %v)", name, err)
		}
	}
}
