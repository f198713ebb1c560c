package image

import (
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// eachNumber visits the numbers of this package's types, and makes one of whatever there is none of.
func eachNumber(v reflect.Value, path string, visit func(path string, v reflect.Value)) {
	switch v.Kind() {
	case reflect.Int:
		visit(path, v)
	case reflect.Pointer:
		if v.IsNil() {
			v.Set(reflect.New(v.Type().Elem()))
		}
		eachNumber(v.Elem(), path, visit)
	case reflect.Slice:
		if v.Len() == 0 {
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		}
		eachNumber(v.Index(0), path, visit)
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() && v.Type().PkgPath() == reflect.TypeFor[Image]().PkgPath() {
				eachNumber(value, path+"."+field.Name, visit)
			}
		}
	}
}

// Whatever is called as an id is renumbered, also what is added one day, and nothing else is; the original stays.
func TestRenumbered(t *testing.T) {
	type all struct {
		Image  *Image
		Layout *Layout
		Queues *AcceptQueues
	}
	isID := regexp.MustCompile(`(PID|TID|PGID|SID|\.Threads?|\.Session|\.Foreground|\.Sender|\.Receiver|Image\.Files\.(Of|Owner\.ID|Locks\.Owner))$`)
	// A ring refers to a thread by its index.
	var before all
	eachNumber(reflect.ValueOf(&before), "", func(_ string, v reflect.Value) { v.SetInt(7) })
	n := Numbering(func(id int) int { return id + 1 })
	after := all{before.Image.Renumbered(n), before.Layout.Renumbered(n), before.Queues.Renumbered(n)}
	eachNumber(reflect.ValueOf(&after), "", func(path string, v reflect.Value) {
		if want := map[bool]int64{false: 7, true: 8}[isID.MatchString(path) && !strings.Contains(path, ".Ring.")]; v.Int() != want {
			t.Errorf("%s is %d, want %d", path, v.Int(), want)
		}
	})
	eachNumber(reflect.ValueOf(&before), "", func(path string, v reflect.Value) {
		if v.Int() != 7 {
			t.Errorf("%s of the original has changed", path)
		}
	})
}
