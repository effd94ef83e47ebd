package registrar

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/client/announced"
	"github.com/musterhq/muster/internal/registry"
	lib "github.com/musterhq/muster/registrar"
)

// claimTimeout is how long an outage may delay the start of the command.
const claimTimeout = time.Second

// claimInstances settles the IDs of the sidecar's instances, so that the program can be told them. It
// registers nothing for a program that cannot be found.
func claimInstances(ctx context.Context, r *lib.Registrar, program string) []registry.Ref {
	if _, err := exec.LookPath(program); err != nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	return r.Claim(ctx)
}

// withInstances adds the names of the sidecar's instances to the wrapped command's environment, so
// that their checks can veto a setting that the command reads.
func withInstances(env []string, refs []registry.Ref) []string {
	names := strings.Fields(os.Getenv(announced.Variable)) // those of an outer sidecar
	for _, ref := range refs {
		names = append(names, announced.Name(ref.NS, ref.Svc, ref.ID))
	}

	const prefix = announced.Variable + "="
	env = slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, prefix) })
	return append(env, prefix+strings.Join(names, " "))
}
