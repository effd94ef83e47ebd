package link

import (
	"errors"
	"strings"
	"testing"
)

func TestMistakesInTheFlagsAreNamedBeforeAnythingIsDialed(t *testing.T) {
	const from = " --from unix:///nonexistent"
	for args, want := range map[string]string{
		"eu":                                    "--from is missing",
		"e_u" + from:                            "data centre",
		"eu --keys /a/" + from:                  "FROM=TO",
		"eu --keys /a/=/b/,/c/=/d/" + from:      "repeat the flag",
		"eu --keys /a/=/muster/v1/" + from:      "overlaps /muster/",
		"eu --keys-only" + from:                 "need --keys",
		"eu --max-bytes much" + from:            "--max-bytes",
		"eu --max-count 0" + from:               "positive",
		"eu --from-tls /nonexistent/tls" + from: "ca.crt",
	} {
		cmd := Command()
		cmd.SilenceUsage, cmd.SilenceErrors = true, true
		cmd.SetArgs(strings.Fields(args + " --endpoints unix:///nonexistent"))
		if err := cmd.Execute(); !errors.As(err, new(mistake)) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", args, err, want)
		}
	}
}
