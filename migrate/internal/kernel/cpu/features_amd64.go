package cpu

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// userFeatures are the /proc/cpuinfo flags for instructions that user code can
// execute and that fail without the feature. Left out are kernel, power and
// virtualization features, speed hints (erms, fsrm), and instructions that are
// no-ops on other processors (hle, mpx, cldemote, ibt, 3dnowprefetch).
var userFeatures = strings.Fields(`
	fpu tsc cx8 cx16 cmov lahf_lm syscall fxsr xsave xsavec xsaveopt xgetbv1 fsgsbase rdtscp rdpid rdpru
	mmx mmxext 3dnow 3dnowext pni ssse3 misalignsse f16c fma fma4 xop tbm lwp
	abm popcnt movbe bmi1 bmi2 adx cmpccxadd movrs rao_int
	aes vaes pclmulqdq vpclmulqdq gfni sm3 sm4 rdrand rdseed rng_en ace_en ace2_en phe_en pmm_en
	clflush clflushopt clwb clzero movdiri movdir64b serialize waitpkg mwaitx ring3mwait rtm tsxldtrk ospke
`)

// userFamilies are prefixes of further such flags, including future ones.
var userFamilies = []string{"sse", "avx", "amx", "apx", "sha"}

func userVisible(flag string) bool {
	return slices.Contains(userFeatures, flag) ||
		slices.ContainsFunc(userFamilies, func(prefix string) bool { return strings.HasPrefix(flag, prefix) })
}

// componentFeature names the feature that an XSAVE component belongs to.
func componentFeature(component int) string {
	switch component {
	case 2:
		return "avx"
	case 3, 4:
		return "mpx"
	case 5, 6, 7:
		return "avx512f"
	case componentPKRU:
		return "ospke"
	case 17, 18:
		return "amx_tile"
	case 19:
		return "apx"
	}
	return fmt.Sprint("xstate", component)
}

// Missing lists, sorted, the user-visible features that from has and to lacks.
func Missing(from, to image.CPU) (features []string) {
	for _, flag := range from.Flags {
		if userVisible(flag) && !slices.Contains(to.Flags, flag) {
			features = append(features, flag)
		}
	}
	for component := range extended(from.XStateMask &^ to.XStateMask) {
		if name := componentFeature(component); name != "mpx" {
			features = append(features, name)
		}
	}
	slices.Sort(features)
	return slices.Compact(features)
}
