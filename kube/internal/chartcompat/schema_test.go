package chartcompat

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func checkSchema(t testing.TB, at string, released, current object) {
	t.Helper()
	if len(as[object](released["properties"])) == 0 {
		t.Errorf("%s has no fields to check", at)
	}
	for _, change := range schemaBreaks(at, released, current) {
		t.Error(change)
	}
}

// schemaBreaks lists the ways in which a JSON schema rejects, drops or reinterprets a value that the released one accepts.
func schemaBreaks(at string, released, current object) (breaks []string) {
	if current == nil {
		return []string{at + " was removed"}
	}
	keywords := maps.Clone(current)
	maps.Copy(keywords, released)
	for _, keyword := range slices.Sorted(maps.Keys(keywords)) {
		was, now := released[keyword], current[keyword]
		switch {
		case keyword == "properties":
			for field, schema := range as[object](was) {
				breaks = append(breaks, schemaBreaks(at+"."+field, as[object](schema), as[object](as[object](now)[field]))...)
			}
		case (keyword == "items" || keyword == "additionalProperties") && as[object](was) != nil:
			breaks = append(breaks, schemaBreaks(at+"[]", as[object](was), as[object](now))...)
		case !compatible(keyword, was, now):
			breaks = append(breaks, fmt.Sprintf("%s: %s changed from %v to %v", at, keyword, was, now))
		}
	}
	return breaks
}

// compatible compares the values of a keyword, which are nil if it is absent. An unknown keyword must not change.
func compatible(keyword string, was, now any) bool {
	switch keyword {
	case "description", "title", "example", "examples", "$schema":
		return true
	case "required":
		return subset(as[[]any](now), as[[]any](was))
	case "x-kubernetes-validations":
		return subset(rules(now), rules(was))
	case "enum":
		return now == nil || was != nil && subset(as[[]any](was), as[[]any](now))
	case "minimum", "minLength", "minItems", "minProperties":
		return now == nil || was != nil && as[float64](now) <= as[float64](was)
	case "maximum", "maxLength", "maxItems", "maxProperties":
		return now == nil || was != nil && as[float64](now) >= as[float64](was)
	case "pattern", "uniqueItems":
		return now == nil || was == now
	}
	return reflect.DeepEqual(was, now)
}

// rules returns the expressions of CEL validations, without their messages.
func rules(validations any) (all []any) {
	for _, v := range as[[]any](validations) {
		all = append(all, as[object](v)["rule"])
	}
	return all
}

func subset[T comparable](some, all []T) bool {
	return !slices.ContainsFunc(some, func(v T) bool { return !slices.Contains(all, v) })
}

func as[T any](value any) T {
	typed, _ := value.(T)
	return typed
}

func TestSchemaBreaks(t *testing.T) {
	const released = `{required: [a], x-kubernetes-validations: [{rule: r1, message: m1}], properties: {
  a: {type: integer, minimum: 1, maximum: 9, default: 5, description: text},
  b: {items: {enum: [p, q], pattern: z}}}}`
	for _, c := range []struct {
		from, to string
		breaks   bool
	}{
		{"text", "other text", false},
		{"m1", "m2", false},
		{"b: {", "c: {required: [d]}, b: {", false},
		{"[a]", "[]", false},
		{"[p, q]", "[p, q, r]", false},
		{"minimum: 1, maximum: 9", "minimum: 0", false},
		{", pattern: z", "", false},
		{"b: {", "c: {", true},
		{"[a]", "[a, b]", true},
		{"[p, q]", "[p]", true},
		{"integer", "string", true},
		{"integer", "integer, enum: [5]", true},
		{"integer", "integer, multipleOf: 5", true},
		{"minimum: 1", "minimum: 2", true},
		{"maximum: 9", "maximum: 8", true},
		{"default: 5", "default: 6", true},
		{"b: {", "b: {maxItems: 3, ", true},
		{"pattern: z", "pattern: zz", true},
		{"r1", "r2", true},
	} {
		current := strings.Replace(released, c.from, c.to, 1)
		if got := schemaBreaks("", parse[object](t, []byte(released)), parse[object](t, []byte(current))); (len(got) > 0) != c.breaks {
			t.Errorf("replacing %s with %s: got %q", c.from, c.to, got)
		}
	}
}
