package main

import (
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
)

func TestReleasedConfig(t *testing.T) { compat.CheckConfig(t, "coordinator.toml", load) }
