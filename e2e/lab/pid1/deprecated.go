// Package pid1 forwards to package lab/pid1.
//
// Deprecated: import github.com/pagurus-project/pagurus/lab/pid1.
package pid1

import (
	"github.com/pagurus-project/pagurus/lab/pid1"
)

// Types of package lab/pid1.
type (
	Config = pid1.Config
	Report = pid1.Report
)

// Constants of package lab/pid1.
const (
	Name     = pid1.Name
	OrdersFD = pid1.OrdersFD
	ReportFD = pid1.ReportFD
)

// Main calls [pid1.Main].
func Main() { pid1.Main() }
