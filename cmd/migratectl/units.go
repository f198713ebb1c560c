package main

import (
	"fmt"
	"slices"
	"strconv"
	"time"
)

// bitRate is a flag such as 1Gbit; it is kept in bytes a second.
type bitRate uint64

func (r *bitRate) Type() string { return "rate" }

func (r *bitRate) String() string {
	if *r == 0 {
		return ""
	}
	return strconv.FormatUint(8*uint64(*r), 10) + "bit"
}

type rateUnit struct {
	name string
	bits float64
}

// rateUnits are those of tc(8), in bits a second; the longest come first.
var rateUnits = []rateUnit{{"Tbit", 1e12}, {"Gbit", 1e9}, {"Mbit", 1e6}, {"kbit", 1e3}, {"bit", 1}}

func (r *bitRate) Set(s string) error {
	rate, err := parseRate(s)
	if err == nil {
		*r = bitRate(rate)
	}
	return err
}

// bits is a rate in bytes a second, as a flag would have it.
func bits(bytes uint64) string {
	n := 8 * float64(bytes)
	at := slices.IndexFunc(rateUnits, func(u rateUnit) bool { return n >= u.bits })
	if at < 0 {
		return "0bit"
	}
	return strconv.FormatFloat(n/rateUnits[at].bits, 'g', 4, 64) + rateUnits[at].name
}

// size is a number of bytes for people.
func size(bytes uint64) string {
	units := []string{"B", "KiB", "MiB", "GiB", "TiB"}
	n, unit := float64(bytes), 0
	for n >= 999.5 && unit < len(units)-1 {
		n /= 1024
		unit++
	}
	if unit == 0 || n >= 99.5 {
		return fmt.Sprintf("%.0f %s", n, units[unit])
	}
	return fmt.Sprintf("%.1f %s", n, units[unit])
}

// duration is a number of milliseconds for people.
func duration(ms float64) string {
	switch {
	case ms < 100:
		return fmt.Sprintf("%.1f ms", ms)
	case ms < 1000:
		return fmt.Sprintf("%.0f ms", ms)
	case ms < 100_000:
		return fmt.Sprintf("%.1f s", ms/1000)
	}
	return time.Duration(ms * float64(time.Millisecond)).Round(time.Second).String()
}

// plural is a number and what it counts.
func plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}
