package ctl

import (
	"context"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/enroll"
)

// linkTokenFlags holds the flags of "token create" that apply only to --for link.
type linkTokenFlags struct{}

func (*linkTokenFlags) addFlags(*pflag.FlagSet) {}

// check rejects flags that do not suit a token of the given kind, before any request is sent.
func (*linkTokenFlags) check(f *pflag.FlagSet, kind enroll.Kind) error {
	switch {
	case kind == enroll.Link && f.Changed("services"):
		return badArgs("--services cannot be used with --for link: it limits what an agent may register")
	case kind == enroll.Link && !f.Changed("role"):
		return badArgs("a link token needs --role")
	}
	return nil
}

// prepare completes the request for a link's token, and returns the command that uses the token.
func (*linkTokenFlags) prepare(context.Context, *invocation, *enroll.TokenRequest) (command string, _ error) {
	return "muster link DC --data-dir DIR --enroll-file LOCAL-FILE --from-enroll-file SOURCE-FILE", nil
}
