package link

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

const (
	systemDataDir = "/var/lib/muster-link"
	// fromTokenVariable may hold the token for the source cluster.
	fromTokenVariable = "MUSTER_FROM_ENROLL_TOKEN"
	// variablePrefix starts the variables for the link's flags. With the prefix MUSTER_, a link would
	// pick up the credentials and the data directory of an agent or a member on its host.
	variablePrefix = "MUSTER_LINK_"
)

// credentialFlags are the flags that select the credentials for the local cluster.
var credentialFlags = []string{"cacert", "cert", "key", "user", "password-file", "enroll-file"}

// bindVariables sets the flags that were not given from their environment variables.
func bindVariables(f *pflag.FlagSet, getenv func(string) string) error {
	lookup := config.Prefixed(getenv, variablePrefix)
	_, pairs := lookup("keys")
	if !f.Changed("keys") {
		for pair := range strings.FieldsSeq(pairs) {
			_ = f.Set("keys", pair) // any string is accepted
		}
	}
	// --accept-source is for one start only, so it must not linger in an environment file.
	return connect.BindDaemonFlags(f, lookup, credentialFlags, "accept-source", "keys")
}

// loadSides completes and checks the access to both clusters, without contacting them.
func (o *options) loadSides() error {
	dc, err := registry.ParseDC(o.shared.DC)
	if err != nil {
		return err
	}
	from := &o.from.access
	if o.fromTLS != "" {
		from.CA = cmp.Or(from.CA, filepath.Join(o.fromTLS, "ca.crt"))
		from.Cert = cmp.Or(from.Cert, filepath.Join(o.fromTLS, "client.crt"))
		from.Key = cmp.Or(from.Key, filepath.Join(o.fromTLS, "client.key"))
	}
	if o.local.tokenFile == "-" && o.from.tokenFile == "-" {
		return errors.New("only one token can come from the standard input: save the other in a file")
	}
	dir := filepath.Join(cmp.Or(o.dataDir, daemonid.DefaultDataDir(systemDataDir, config.Getenv)), dc)
	err = errors.Join(o.local.load(dir, daemonid.TakeVariable(exchange.TokenVariable)), o.from.load(dir, daemonid.TakeVariable(fromTokenVariable)))
	if err != nil {
		return err
	}
	if o.local.stored == nil && len(o.local.access.Endpoints) == 0 {
		o.local.access.Endpoints = []string{cmp.Or(clientenv.Endpoints(config.Getenv), "127.0.0.1:2379")}
	}
	return checkTokens(dc, o.local.token(), o.from.token())
}

// checkTokens returns an error if a token was evidently made for another use. A token without a
// purpose, or a zero token, passes.
func checkTokens(dc string, local, source enroll.Token) error {
	localReads, sourceWrites := strings.HasPrefix(local.Purpose, linkstate.ReaderRole), strings.HasPrefix(source.Purpose, linkstate.WriterRole)
	createLocal := "in the local cluster, run 'muster ctl token create --for link --dc " + dc + " --writer'"
	createSource := "in " + dc + ", run 'muster ctl token create --for link --dc NAME' with the local data centre's name"
	switch {
	case localReads && sourceWrites:
		return errors.New("the tokens are swapped: give the token created with --writer to --enroll-file, and the source cluster's token to --from-enroll-file")
	case local.ID != "" && local.ID == source.ID:
		return fmt.Errorf("--enroll-file and --from-enroll-file have the same token, but each cluster needs its own: %s; %s", createLocal, createSource)
	case localReads:
		return fmt.Errorf("--enroll-file: the token was created without --writer, so it cannot write the replica: %s", createLocal)
	case local.Purpose != "" && local.Purpose != linkstate.WriterRole+dc:
		return fmt.Errorf("--enroll-file: the token is for the replica of %q, not of %q: correct the data centre's name, or %s",
			strings.TrimPrefix(local.Purpose, linkstate.WriterRole), dc, createLocal)
	case sourceWrites:
		return fmt.Errorf("--from-enroll-file: the token was created with --writer, so it cannot read the source's registry: %s", createSource)
	case source.Purpose == linkstate.ReaderRole+dc:
		return fmt.Errorf("--from-enroll-file: the token was created with --dc %s, which is the source's own name: %s", dc, createSource)
	}
	return nil
}
