package cli

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/cli/ctl"
	"github.com/musterhq/muster/cmd/internal/cli/ctlv2"
	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/process/config"
)

// ctlCommand returns the ctl command and the arguments to pass to it. The arguments or the
// environment select the command's etcd API version. If asEtcdctl is true, the command behaves as a
// standalone etcdctl instead of a subcommand.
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

// apiVersion returns the value of --api if that flag precedes the subcommand. Otherwise it returns
// the version from the environment, where etcdctl looks for it.
func apiVersion(args []string) string {
	// Merge the flags of both API versions to learn which flags take a value. Parsing modifies the
	// flags, so take them from throwaway command trees.
	known := pflag.NewFlagSet("", pflag.ContinueOnError)
	known.SetInterspersed(false)
	known.Usage = func() {}
	known.AddFlagSet(ctl.Etcdctl().PersistentFlags())
	known.AddFlagSet(ctlv2.Command("", "").PersistentFlags())
	config.Set(known)
	_ = known.Parse(args) // the selected command reports any parse error later
	if api := known.Lookup("api"); api.Changed {
		return api.Value.String()
	}
	_, api := clientenv.Lookup(config.Getenv, "api")
	return api
}
