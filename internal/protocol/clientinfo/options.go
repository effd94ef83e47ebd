package clientinfo

import (
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/signin"
)

// Options holds the settings of an SDK client that only Muster's own programs need.
type Options struct {
	// Binding, if set, replaces the client's own binding, unless the client accepts any cluster.
	Binding *binding.Binding
	// Account, if set, is used for the logins of the configured user.
	Account *signin.Account
	// InProcess is set for a member's clients of itself.
	InProcess bool
	// Dial is added to the options of each connection.
	Dial []grpc.DialOption
}
