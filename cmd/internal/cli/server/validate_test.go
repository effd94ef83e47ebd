package server

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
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

func TestValidatePointsOutATrailingComment(t *testing.T) {
	// The command also checks its own environment, which holds the test suite's variables.
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "MUSTER_") {
			t.Setenv(name, "") // restores it afterwards
			if err := os.Unsetenv(name); err != nil {
				t.Fatal(err)
			}
		}
	}

	dir := t.TempDir()
	for _, c := range []struct {
		line           string
		comment, valid bool
	}{
		{"MUSTER_DATA_DIR=" + dir + "/data#1", false, true},
		{"MUSTER_DATA_DIR=" + dir + "/data # the fast disk", true, false},
		{"MUSTER_DATA_DIR=" + dir + "/data\t#fast", true, false},
		{"MUSTER_DATA_DIR='" + dir + "/data' # the fast disk", true, false},
		{"MUSTER_INIT=127.0.0.1 # the first member", true, false},
		{"MUSTER_SNAPSHOT_COUNT=10000 # fewer", true, false},
		{"MUSTER_SERVICE_HOST=127.0.0.1", false, true},
		{"OTHER=1 # not a setting", false, true},
	} {
		file := filepath.Join(dir, "server.env")
		text := "MUSTER_LISTEN_CLIENT_URLS=http://127.0.0.1:0\nMUSTER_LISTEN_PEER_URLS=http://127.0.0.1:0\n" +
			"MUSTER_DATA_DIR=" + dir + "\n" + c.line + "\n"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}

		var out strings.Builder
		cmd := validateCommand()
		cmd.SetArgs([]string{file})
		cmd.SetOut(&out)
		cmd.SetErr(&out)
		err := cmd.Execute()
		name, _, _ := strings.Cut(c.line, "=")
		if (err == nil) != c.valid || strings.Contains(out.String(), name+" ends in a comment") != c.comment {
			t.Errorf("%+v: %v\n%s", c, err, &out)
		}
	}
}
