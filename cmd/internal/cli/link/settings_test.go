package link

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/process/config"
)

func TestTokensForAnotherUseAreRefused(t *testing.T) {
	token := func(id, purpose string) enroll.Token { return enroll.Token{ID: id, Purpose: purpose} }
	writer, reader, none := token("1", "copy-eu"), token("2", "link-us"), enroll.Token{}
	for _, c := range []struct {
		local, source enroll.Token
		want          string
	}{
		{writer, reader, ""},
		{none, none, ""},
		{none, reader, ""},
		{token("1", ""), token("2", ""), ""},
		{reader, writer, "swapped"},
		{writer, writer, "the same token"},
		{reader, none, "without --writer"},
		{none, writer, "with --writer"},
		{token("1", "copy-asia"), reader, `replica of "asia"`},
		{writer, token("2", "link-eu"), "the source's own name"},
	} {
		if err := checkTokens("eu", c.local, c.source); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q and %q: got %v, want %q", c.local.Purpose, c.source.Purpose, err, c.want)
		}
	}
}

func TestVariablesSetFlags(t *testing.T) {
	env := config.Env{
		"MUSTER_LINK_FROM": "a:1,b:1", "MUSTER_LINK_KEYS": "/a/=/x/ /b/=/y/", "MUSTER_LINK_USER": "copy", "MUSTER_LINK_ACCEPT_SOURCE": "true",
		"MUSTER_LINK_LOG_LEVEL": "debug", "MUSTER_CERT": "agent.crt", "MUSTER_DATA_DIR": "member",
	}
	for args, want := range map[string]map[string]string{
		"":                   {"from": "[a:1,b:1]", "keys": "[/a/=/x/,/b/=/y/]", "user": "copy", "accept-source": "false", "log-level": "debug", "cert": "", "data-dir": ""},
		"--keys /c/=/z/":     {"keys": "[/c/=/z/]"},
		"--cert c --from=:2": {"user": "", "from": "[:2]"},
	} {
		f := Command().Flags()
		if err := f.Parse(strings.Fields(args)); err != nil {
			t.Fatal(err)
		}
		if err := bindVariables(f, env.Get); err != nil {
			t.Fatal(err)
		}
		for flag, value := range want {
			if got := f.Lookup(flag).Value.String(); got != value {
				t.Errorf("%q: --%s is %q, want %q", args, flag, got, value)
			}
		}
	}
}
