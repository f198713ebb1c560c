package undo

import "github.com/pagurus-project/pagurus/migrate/internal/format/persist"

// plainPlan is Plan without its JSON methods.
type plainPlan Plan

// MarshalJSON implements json.Marshaler. It preserves names that are not UTF-8.
func (p Plan) MarshalJSON() ([]byte, error) { return persist.MarshalJSON(plainPlan(p)) }

// UnmarshalJSON implements json.Unmarshaler.
func (p *Plan) UnmarshalJSON(text []byte) error { return persist.UnmarshalJSON(text, (*plainPlan)(p)) }
