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
func ctlCommand(asEtcdctl bool, args []string, want scope) (*cobra.Command, []string) {
	api, name := scanCtlArgs(args)
	switch {
	case api == "2" && asEtcdctl:
		return ctlv2.Command("etcdctl", "etcdctl"), ctlv2.SingleDash(args)
	case api == "2":
		return ctlv2.Command("ctl", "muster ctl --api 2"), ctlv2.SingleDash(args)
	case asEtcdctl:
		return ctl.Etcdctl(want.only(name)...), args
	}
	return ctl.Command(want.only(name)...), args
}

// scanCtlArgs returns the API version and the subcommand's name. The version is the value of --api if
// that flag precedes the subcommand. Otherwise it is from the environment, where etcdctl looks for it.
func scanCtlArgs(args []string) (api, name string) {
	// Merge the flags of both API versions to learn which flags take a value.
	known := pflag.NewFlagSet("", pflag.ContinueOnError)
	known.SetInterspersed(false)
	known.Usage = func() {}
	known.AddFlagSet(ctl.GlobalFlags())
	known.AddFlagSet(ctlv2.GlobalFlags())
	config.Set(known)
	_ = known.Parse(args) // the selected command reports any parse error later
	if flag := known.Lookup("api"); flag.Changed {
		return flag.Value.String(), known.Arg(0)
	}
	_, api = clientenv.Lookup(config.Getenv, "api")
	return api, known.Arg(0)
}
