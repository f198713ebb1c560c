// Package options converts [migrate.Options] to and from its two protobuf messages, for agents and for the Raft log.
//
// Fields are matched by name, so a new option needs only its fields in the struct and in both .proto files. A field
// without a counterpart, or of a type that is not listed here, is a programming error and panics; the tests convert them all.
package options

import (
	"iter"
	"net/netip"
	"reflect"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pagurus-project/pagurus/migrate"
)

// pairs yields each field of the options with the field of the generated struct.
func pairs(o *migrate.Options, m proto.Message) iter.Seq2[reflect.Value, reflect.Value] {
	return func(yield func(option, field reflect.Value) bool) {
		for f, option := range reflect.ValueOf(o).Elem().Fields() {
			if f.Name == "With" {
				f.Name = "WithPids"
			}
			if !yield(option, reflect.ValueOf(m).Elem().FieldByNameFunc(func(name string) bool { return strings.EqualFold(name, f.Name) })) {
				return
			}
		}
	}
}

// Encode fills in an empty message, and returns it.
func Encode[M proto.Message](o migrate.Options, m M) M {
	for option, field := range pairs(&o, m) {
		_ = assign(field, option) // only parsing can fail
	}
	return m
}

// Decode reads a message, which may be a nil pointer. It does not validate the options.
func Decode(m proto.Message) (o migrate.Options, err error) {
	if !m.ProtoReflect().IsValid() {
		return o, nil
	}
	for option, field := range pairs(&o, m) {
		if err := assign(option, field); err != nil {
			return migrate.Options{}, err
		}
	}
	return o, nil
}

// A podVolume is either message of that name.
type podVolume interface {
	GetName() string
	GetFrom() string
	GetTo() string
}

// assign converts in either direction. An empty list stays nil.
func assign(to, from reflect.Value) (err error) {
	value := from.Interface()
	switch v := value.(type) {
	case time.Duration:
		value = durationpb.New(v)
	case *durationpb.Duration:
		value = v.AsDuration()
	case migrate.PodVolume:
		to.Set(reflect.New(to.Type().Elem()))
		for f, field := range from.Fields() {
			to.Elem().FieldByName(f.Name).Set(field)
		}
		return nil
	case podVolume:
		value = migrate.PodVolume{Name: v.GetName(), From: v.GetFrom(), To: v.GetTo()}
	case netip.Addr:
		value = v.String()
	case string:
		if to.Type() == reflect.TypeFor[netip.Addr]() {
			value, err = netip.ParseAddr(v)
		}
	case int:
		if to.CanUint() {
			value = max(v, 0)
		}
	}
	if from.Kind() != reflect.Slice {
		to.Set(reflect.ValueOf(value).Convert(to.Type()))
		return err
	}
	for i := 0; i < from.Len() && err == nil; i++ {
		to.Set(reflect.Append(to, reflect.Zero(to.Type().Elem())))
		err = assign(to.Index(i), from.Index(i))
	}
	return err
}
