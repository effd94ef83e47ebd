package cli

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/cli/ctl"
	"github.com/musterhq/muster/internal/cli/ctlv2"
	"github.com/musterhq/muster/internal/clientenv"
	"github.com/musterhq/muster/internal/config"
)

// ctlCommand returns the ctl command for the API version that args or the environment select, and
// the arguments to pass to it. If asEtcdctl is true, the command is a standalone etcdctl.
func ctlCommand(asEtcdctl bool, args []string) (*cobra.Command, []string) {
	switch v2 := apiVersion(args) == "2"; {
	case v2 && asEtcdctl:
		return ctlv2.Command("etcdctl", "etcdctl"), ctlv2.SingleDash(args)
	case v2:
		return ctlv2.Command("ctl", "muster ctl --api 2"), ctlv2.SingleDash(args)
	case asEtcdctl:
		return ctl.Etcdctl(), args
	}
	return ctl.Command(), args
}

// apiVersion returns the value of --api if it precedes the subcommand, and otherwise the value from
// the environment, as etcdctl did.
func apiVersion(args []string) string {
	// The flags of both versions are needed to know which flags take a value. Parsing modifies
	// them, so these command trees are discarded.
	known := pflag.NewFlagSet("", pflag.ContinueOnError)
	known.SetInterspersed(false)
	known.Usage = func() {}
	known.AddFlagSet(ctl.Etcdctl().PersistentFlags())
	known.AddFlagSet(ctlv2.Command("", "").PersistentFlags())
	config.Set(known)
	_ = known.Parse(args) // the selected command reports errors
	if api := known.Lookup("api"); api.Changed {
		return api.Value.String()
	}
	_, api := clientenv.Lookup(config.Getenv, "api")
	return api
}
