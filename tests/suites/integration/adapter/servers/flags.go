package servers

import (
	"fmt"
	"slices"
	"strings"

	"k8s.io/apiserver/pkg/util/feature"
)

// The server would refuse these flags, and the tests that set them also make sense without.
var omitted = []string{
	// These tests visit the resources that discovery lists.
	"--feature-gates=AllAlpha=true,AllBeta=true",
}

var defaultVersion = feature.DefaultMutableFeatureGate.EmulationVersion()

// JoinValues turns each pair of "--name" and "value" into "--name=value".
func JoinValues(words []string) (flags []string) {
	for _, word := range words {
		if strings.HasPrefix(word, "-") || len(flags) == 0 {
			flags = append(flags, word)
		} else {
			flags[len(flags)-1] += "=" + word
		}
	}
	return flags
}

// externalFlags adds to a test's flags what the test has set in its own process, where it expects
// the server: feature gates and the emulated version.
func externalFlags(words []string) []string {
	flags := slices.DeleteFunc(JoinValues(words), func(flag string) bool { return slices.Contains(omitted, flag) })

	// A copy, because a gate that has been read resists a later change of the version.
	gates := feature.DefaultMutableFeatureGate.DeepCopy()
	if version := gates.EmulationVersion(); !version.EqualTo(defaultVersion) {
		flags = append(flags, "--emulated-version="+version.String())
	}
	for name, spec := range gates.GetAll() {
		if isEnabled := gates.Enabled(name); isEnabled != spec.Default {
			flags = append(flags, fmt.Sprintf("--feature-gates=%s=%t", name, isEnabled))
		}
	}
	return flags
}
