package agent

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

const (
	// The files with the login tickets of --user and --default-user.
	ownTicketFile     = "user.ticket"
	defaultTicketFile = "default-user.ticket"
)

// rightsTimeout lets a refusal reach a client within the second for which that waits.
const rightsTimeout = 400 * time.Millisecond

// callerConfig holds the access settings of the agent's HTTP ports.
type callerConfig struct {
	hosts, origins     []string
	user, passwordFile string
}

func (c *callerConfig) declare(f *pflag.FlagSet) {
	f.StringSliceVar(&c.hosts, "host-whitelist", nil, "host names that HTTP requests may use, besides localhost and IP addresses")
	f.StringSliceVar(&c.origins, "cors", nil, "origins, as scheme://host:port, allowed to make cross-origin requests to the HTTP API")
	f.StringVar(&c.user, "default-user", "", "user for HTTP requests without credentials; it must differ from --user")
	f.StringVar(&c.passwordFile, "default-password-file", "", "file with the password of --default-user")
}

func (c *callerConfig) validate(own connect.Access) error {
	if (c.user == "") != (c.passwordFile == "") {
		return errors.New("--default-user and --default-password-file must be set together")
	}
	if name, _, _ := strings.Cut(own.User, ":"); c.user != "" && c.user == name {
		return fmt.Errorf("--default-user %q is the agent's own user, so every program on this host would get the agent's permissions: create a separate user", name)
	}
	return nil
}

// openCallers creates a.callers. Its client is configured like store, but without credentials.
func (a *agent) openCallers(ctx context.Context, store sdk.Config) (err error) {
	user := authcache.DefaultUser{Name: a.cfg.callers.user, PasswordFile: a.cfg.callers.passwordFile, TicketFile: a.cfg.path(defaultTicketFile)}
	if user.Name != "" {
		if user.Password, err = connect.ReadPassword(user.PasswordFile); err != nil {
			return fmt.Errorf("--default-password-file: %w", err)
		}
	}
	a.callers = authcache.NewCallers(authcache.Config{
		File: a.cfg.path("permits"), AuthStatus: a.authStatus, Pushed: authcache.Pushed(pulse.Of(a.client.Conn())),
		Silence: a.silence,
		Version: a.cache.revision, History: a.history,
		Usual: authcache.Question{Key: registry.Prefix}, Logger: a.log, Local: a.local(ctx),
	}, a.client, user)
	store.Username, store.Password, store.PasswordFrom, store.Tokens = "", "", nil, a.callers
	store.Internal.Dial = append(slices.Clone(store.Internal.Dial), relayed.DialOption(),
		grpc.WithChainUnaryInterceptor(a.callers.ExplainRefusals))
	store.Internal.OnAnswer = clientinfo.AnswersRelease(a.client.Conn()) // so that the caches catch up
	if a.callers.Client, err = sdk.Open(ctx, store); err != nil {
		return err
	}
	a.onStop(a.callers.Client.Close)
	return nil
}

// local describes the local roles of an enrolled host. It returns nil for any other.
func (a *agent) local(ctx context.Context) *authcache.Local {
	if a.identity == nil {
		return nil
	}
	return &authcache.Local{
		Token: a.localToken, Node: a.identity.Name(), Rights: a.identity.Rights, Revocation: a.revocation,
		ReadRights: func() (enroll.Rights, error) {
			ctx, cancel := context.WithTimeout(ctx, rightsTimeout)
			defer cancel()
			return enrolladmin.Call(ctx, a.client.Conn(), enrolladmin.IdentityRights, enroll.Empty{})
		},
		OnPort: a.cfg.servesLocalRolesOnPort(), Admission: a.admission,
		Hosts: slices.DeleteFunc(slices.Clone(a.cfg.callers.hosts), func(name string) bool { return name == "*" }),
	}
}

// admission says how to give the programs of an enrolled host a local role.
func (a *agent) admission() string {
	const (
		cause = "programs on this host have no local role: "
		role  = "create one with 'muster ctl role add ROLE --for app --prefix PREFIX --services SERVICE', "
	)
	switch group := a.identity.Rights().Group; {
	case a.revocation() != "":
		return ""
	case group == "":
		return cause + role + "put the host into a group with 'muster ctl host-group add GROUP' and " +
			termescape.Command("muster ctl host-group join GROUP %s", termescape.ShellWord(a.identity.Name())) +
			", and run 'muster ctl host-group grant GROUP --local-role ROLE --services SERVICE'"
	default:
		return cause + role + "and run " +
			termescape.Command("muster ctl host-group grant %s --local-role ROLE --services SERVICE", group)
	}
}

// newRouter returns a router with the same origin and host checks as a member's. Its handlers find
// the caller in the request's context.
func (a *agent) newRouter() *access.Router {
	return access.NewRouter(access.RouterConfig{
		Authorizer: access.New(nil), Hosts: a.cfg.callers.hosts, Origins: a.cfg.callers.origins, Message: 2 << 20, Budget: a.budget,
		Identify: func(q *http.Request) context.Context { return a.withAccount(a.callers.Identify(q), q) },
	})
}
