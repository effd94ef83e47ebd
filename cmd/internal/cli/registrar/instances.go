package registrar

import (
	"os"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/client/announced"
	lib "github.com/musterhq/muster/registrar"
)

// withInstances adds the names of the sidecar's instances to the wrapped command's environment, so
// that their checks can veto a setting that the command reads.
func withInstances(env []string, cfg lib.Config) []string {
	names := strings.Fields(os.Getenv(announced.Variable)) // those of an outer sidecar
	for _, ref := range cfg.Refs() {
		names = append(names, announced.Name(ref.NS, ref.Svc, ref.ID))
	}

	const prefix = announced.Variable + "="
	env = slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, prefix) })
	return append(env, prefix+strings.Join(names, " "))
}
