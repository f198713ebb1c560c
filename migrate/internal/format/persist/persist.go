package persist

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"unicode/utf8"

	"github.com/fxamacker/cbor/v2"
)

// UnmarshalCBOR decodes any output of cbor.Marshal.
func UnmarshalCBOR(data []byte, v any) error {
	mode, err := cbor.DecOptions{
		UTF8: cbor.UTF8DecodeInvalid, MaxArrayElements: math.MaxInt32, MaxMapPairs: math.MaxInt32,
	}.DecMode()
	if err != nil {
		return err
	}
	return mode.Unmarshal(data, v)
}

// MarshalJSON encodes a struct as a JSON object. JSON replaces invalid UTF-8
// with U+FFFD, so such strings are also stored as bytes in the member
// "raw_strings", under keys like ".SocketFiles.0.Path". Older readers ignore it.
// Strings in maps are not covered.
func MarshalJSON(v any) ([]byte, error) {
	text, err := json.Marshal(v)
	if err != nil || !bytes.Contains(text, []byte(`\ufffd`)) && !bytes.Contains(text, []byte("\ufffd")) {
		return text, err
	}
	raw := make(map[string][]byte)
	eachString(reflect.ValueOf(v), "", func(key string, s reflect.Value) {
		if !utf8.ValidString(s.String()) {
			raw[key] = []byte(s.String())
		}
	})
	member, err := json.Marshal(raw)
	return fmt.Appendf(text[:len(text)-1], `,"raw_strings":%s}`, member), err
}

// UnmarshalJSON decodes the output of MarshalJSON or json.Marshal.
func UnmarshalJSON(text []byte, v any) error {
	var extra struct {
		Raw map[string][]byte `json:"raw_strings"`
	}
	if err := json.Unmarshal(text, &extra); err != nil {
		return err
	}
	if err := json.Unmarshal(text, v); err != nil || len(extra.Raw) == 0 {
		return err
	}
	eachString(reflect.ValueOf(v), "", func(key string, s reflect.Value) {
		if raw, ok := extra.Raw[key]; ok {
			s.SetString(string(raw))
		}
	})
	return nil
}

// eachString visits the strings that exported fields lead to.
func eachString(v reflect.Value, key string, visit func(key string, s reflect.Value)) {
	switch v.Kind() {
	case reflect.String:
		visit(key, v)
	case reflect.Pointer:
		eachString(v.Elem(), key, visit)
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() {
				eachString(value, key+"."+field.Name, visit)
			}
		}
	case reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return
		}
		for i := range v.Len() {
			eachString(v.Index(i), fmt.Sprint(key, ".", i), visit)
		}
	}
}
