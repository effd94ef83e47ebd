package link

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/sdk"
)

func TestInvalidFlagsFailBeforeDialing(t *testing.T) {
	const from = " --from unix:///nonexistent"
	for args, want := range map[string]string{
		"eu":                                    "--from is required",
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
		var usage interface{ ExitCode() int }
		if err := cmd.Execute(); !errors.As(err, &usage) || usage.ExitCode() != 2 || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", args, err, want)
		}
	}
}

func TestLocalClientIsBoundStrictly(t *testing.T) {
	client, err := openLocal(t.Context(), sdk.Config{Endpoints: []string{"unix://" + filepath.Join(t.TempDir(), "none")}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if got := binding.Of(client.Conn()).Policy(); got != binding.Strict {
		t.Errorf("got policy %v, want Strict", got)
	}
}
