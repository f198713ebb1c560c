package group

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
)

// A storedPlan is the undo journal of a group. It is a stored format. A member that has not saved a plan has null.
type storedPlan struct {
	Group []json.RawMessage `json:"group"`
}

// Plans returns the members' plans in a journalled one, or nothing unless that is a group's.
func Plans(plan json.RawMessage) []json.RawMessage {
	var stored storedPlan
	_ = json.Unmarshal(plan, &stored) // the caller decodes any other plan, and reports its faults
	for i, member := range stored.Group {
		if string(member) == "null" {
			stored.Group[i] = nil
		}
	}
	return stored.Group
}

// Savers returns a function for each member that journals its plan together with the others. A group of one has no plan of its own.
func Savers(plans []json.RawMessage, save func(json.RawMessage) error) (each []func(json.RawMessage) error) {
	if len(plans) == 1 {
		return append(each, save)
	}
	var mu sync.Mutex
	parts := slices.Repeat([][]byte{[]byte("null")}, len(plans))
	for i, plan := range plans {
		if plan != nil {
			parts[i] = plan
		}
		each = append(each, func(plan json.RawMessage) error {
			mu.Lock()
			defer mu.Unlock()
			parts[i] = plan
			return save(fmt.Appendf(nil, `{"group":[%s]}`, bytes.Join(parts, []byte{','}))) // Marshal would scan them during the freeze
		})
	}
	return each
}
