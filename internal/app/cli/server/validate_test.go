package server

import (
	"os"
	"regexp"
	"slices"
	"testing"
)

func TestValidateKnowsTheEnvironmentOfThePackagedUnit(t *testing.T) {
	unit, err := os.ReadFile("../../../../deploy/systemd/muster.service")
	if err != nil {
		t.Fatal(err)
	}
	var set []string
	for _, m := range regexp.MustCompile(`(?m)^Environment=(.*)$`).FindAllSubmatch(unit, -1) {
		set = append(set, string(m[1]))
	}
	if !slices.Equal(set, unitEnvironment) {
		t.Errorf("the unit sets %q, want %q", set, unitEnvironment)
	}
}
