package cli

import (
	"reflect"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/cli/ctl"
	"github.com/musterhq/muster/cmd/internal/cli/ctlv2"
	"github.com/musterhq/muster/internal/test/compat"
	"github.com/musterhq/muster/registrar"
)

// offered records cmd, its subcommands and their flags. Inherited flags and the commands that the
// manual omits are added to the argument implied, and everything else to the argument now.
func offered(cmd *cobra.Command, path string, now, implied compat.Offer) {
	// The help omits the commands that "muster pki" shares with ctl, but the runbooks use them.
	if cmd.Hidden && !strings.HasPrefix(path, "muster pki ") {
		now = implied
	}
	cmd.InitDefaultHelpFlag()
	now[path] = "command"
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) { offeredFlag(f, path, now) })
	cmd.InheritedFlags().VisitAll(func(f *pflag.Flag) { offeredFlag(f, path, implied) })
	for _, sub := range cmd.Commands() {
		for _, name := range append(sub.Aliases, sub.Name()) {
			offered(sub, path+" "+name, now, implied)
		}
	}
}

func offeredFlag(f *pflag.Flag, path string, to compat.Offer) {
	meaning := f.Value.Type() + " " + f.DefValue
	if f.NoOptDefVal != "" {
		meaning += ", alone " + f.NoOptDefVal
	}
	to[path+" --"+f.Name] = meaning
	if f.Shorthand != "" {
		to[path+" -"+f.Shorthand] = "--" + f.Name
	}
}

func TestReleasedCommandsAndFlagsStay(t *testing.T) {
	root, _ := buildCommand([]string{"muster"}, wholeTree)
	now, implied := compat.Offer{}, compat.Offer{}
	offered(root, "muster", now, implied)
	offered(ctlv2.Command("", ""), "muster ctl --api 2", now, implied)
	offered(ctl.Etcdutl(), "etcdutl", now, implied)
	compat.Hold(t, compat.Commands, now, implied)
}

func TestReleasedFieldsOfTheRegistrarsFileStay(t *testing.T) {
	now := compat.Offer{}
	var fields func(path string, of reflect.Type)
	fields = func(path string, of reflect.Type) {
		switch {
		case of.Kind() == reflect.Pointer:
			fields(path, of.Elem())
		case of.Kind() == reflect.Slice:
			fields(path+"[]", of.Elem())
		case of.Kind() == reflect.Map:
			fields(path+"{}", of.Elem())
		case of.Kind() != reflect.Struct || of == reflect.TypeFor[registrar.Port]():
			now[path] = of.String()
		default:
			for f := range of.Fields() {
				name, _, _ := strings.Cut(f.Tag.Get("yaml"), ",")
				if name != "-" {
					fields(path+" "+name+":", f.Type)
				}
			}
		}
	}
	fields("registrar.yaml", reflect.TypeFor[registrar.Config]())
	compat.Hold(t, compat.Config, now, nil)
}
