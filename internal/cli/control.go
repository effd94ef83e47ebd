package cli

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/cli/ctl"
	"github.com/musterhq/muster/internal/cli/ctlv2"
	"github.com/musterhq/muster/internal/clientenv"
	"github.com/musterhq/muster/internal/config"
)

// control is `muster ctl` or, if alone, a program called etcdctl, in the grammar that the arguments or the environment choose, with
// the arguments as it takes them.
func control(alone bool, args []string) (*cobra.Command, []string) {
	switch v2 := apiOf(args) == "2"; {
	case v2 && alone:
		return ctlv2.Command("etcdctl", "etcdctl"), ctlv2.SingleDash(args)
	case v2:
		return ctlv2.Command("ctl", "muster ctl --api 2"), ctlv2.SingleDash(args)
	case alone:
		return ctl.Etcdctl(), args
	}
	return ctl.Command(), args
}

// apiOf is what --api says before the command's name, or else the environment, as etcdctl had it.
func apiOf(args []string) string {
	// Both grammars' flags, to know which of them take a value. Parsing sets them: these trees are for nothing else.
	known := pflag.NewFlagSet("", pflag.ContinueOnError)
	known.SetInterspersed(false)
	known.Usage = func() {}
	known.AddFlagSet(ctl.Etcdctl().PersistentFlags())
	known.AddFlagSet(ctlv2.Command("", "").PersistentFlags())
	config.Set(known)
	_ = known.Parse(args) // what is wrong is told by the grammar that takes the arguments
	if api := known.Lookup("api"); api.Changed {
		return api.Value.String()
	}
	_, api := clientenv.Lookup(config.Getenv, "api")
	return api
}
