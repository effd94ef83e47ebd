package backup

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/sdk"
)

const systemDataDir = "/var/lib/muster-backup"

// credentialFlags are the flags that select the runner's credentials for the cluster.
var credentialFlags = []string{"cacert", "cert", "key", "user", "password-file", "enroll-file", "profile"}

// A clusterAccess is the runner's access to the cluster: its own identity, or else the access flags
// and a profile of `muster ctl`.
type clusterAccess struct {
	access                            connect.Access
	tokenFile, dataDir, host, profile string

	stored   *daemonid.Stored   // set by load if there is an identity, or a token for one
	identity *daemonid.Identity // set by open if stored is set
	log      *slog.Logger       // set by open
}

func (c *clusterAccess) addFlags(f *pflag.FlagSet) {
	c.access.Said = "--cacert, --cert and --key"
	f.StringSliceVar(&c.access.Endpoints, "endpoints", nil, "member addresses (default: those of the enrolled cluster or the profile, otherwise 127.0.0.1:2379)")
	c.access.AddFlags(f)
	f.StringVar(&c.profile, "profile", "", `profile of 'muster ctl' to connect with: a name, a directory's path, or "none"`)
	f.StringVar(&c.tokenFile, "enroll-file", "", "file with an enrollment token; needed only for the first start (default: $"+exchange.TokenVariable+")")
	f.StringVar(&c.dataDir, "data-dir", "",
		"directory for the identity and for a full snapshot in transit "+
			"(default "+systemDataDir+" for root, else ~/.local/state/muster-backup)")
	f.StringVar(&c.host, "name", "",
		"name that distinguishes this backup process from a standby (default: the host name)")
}

func (c *clusterAccess) directory() string {
	return cmp.Or(c.dataDir, daemonid.DefaultDataDir(systemDataDir, config.Getenv))
}

// load reads the identity and the token, or else finds the profile, and checks the settings.
func (c *clusterAccess) load() (err error) {
	a := &c.access
	if c.host == "" {
		if c.host, err = os.Hostname(); err != nil {
			return fmt.Errorf("cannot determine the host name: %w: set --name", err)
		}
	}
	if a.Endpoints, err = sdk.ParseEndpoints(a.Endpoints...); err != nil {
		return fmt.Errorf("--endpoints: %w", err)
	}
	c.stored, err = daemonid.Load(daemonid.Config{
		Kind: enroll.Client, For: "backup", Dir: filepath.Join(c.directory(), "identity"),
		File: c.tokenFile, Flag: "--enroll-file", Read: daemonid.TakeVariable(exchange.TokenVariable),
	})
	if err != nil {
		return err
	}
	if c.stored != nil {
		if err := enroll.CheckName(enroll.Client, c.identityName()); err != nil {
			return fmt.Errorf("--name: %w", err)
		}
		if err := daemonid.CheckEndpoints(a.Endpoints); err != nil {
			return fmt.Errorf("--endpoints: %w", err)
		}
		return nil
	}
	if len(a.Endpoints) == 0 {
		if a.Endpoints, err = sdk.ParseEndpoints(clientenv.Endpoints(config.Getenv)); err != nil {
			return err
		}
	}
	query := profile.Query{Choice: cmp.Or(c.profile, config.Getenv("MUSTERCTL_PROFILE")), Endpoints: a.Endpoints, OwnTLS: a.SetsTLS(), Login: a.User != ""}
	var listed []string
	if a.Profile, listed, err = query.Resolve(); err != nil {
		return fmt.Errorf("%w; --profile none connects without a profile", err)
	}
	if len(a.Endpoints)+len(listed) == 0 {
		a.Endpoints = []string{"127.0.0.1:2379"}
	}
	cfg, err := a.Config()
	if err != nil {
		return err
	}
	return cfg.Validate()
}

func (c *clusterAccess) identityName() string {
	return cmp.Or(c.stored.Name(), auth.BackupNamePrefix+strings.ToLower(c.host))
}

// open enrolls if necessary, adds the certificates to the collector, and returns the configuration
// of a client.
func (c *clusterAccess) open(ctx context.Context, certificates *certmetric.Collector, log *slog.Logger) (_ sdk.Config, err error) {
	a := c.access
	c.log = log
	switch p := a.Profile; {
	case c.stored != nil:
		if c.identity, err = c.stored.Open(ctx, c.identityName(), a.Endpoints, log); err != nil {
			return sdk.Config{}, fmt.Errorf("--enroll-file: %w", err)
		}
		if a.CA+a.Cert+a.User+c.profile != "" {
			log.Warn("the runner is enrolled, so its other credentials are ignored; remove them", "identity", c.stored.Dir)
		}
		c.identity.AddTo(certificates, certmetric.Client, certmetric.CA)
		return sdk.Config{Endpoints: c.identity.Endpoints(), TLSFrom: c.identity.TLSConfig}, nil
	case p != nil:
		log.Info("using a profile", "directory", p.Dir(), "identity", p.User())
		certificates.Add(certmetric.Client, p.Certificate)
		certificates.AddFailures(p.Failures)
	default:
		certificates.Add(certmetric.Client, certmetric.ChainFile(a.Cert))
		certificates.Add(certmetric.CA, certmetric.CAFile(a.CA))
	}
	return a.Config()
}

// keepValid renews the certificate of the identity or the profile until stop is called.
func (c *clusterAccess) keepValid(ctx context.Context, client *sdk.Client) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	if id := c.identity; id != nil {
		wg.Go(func() { id.Run(ctx, profile.Poll(client.Conn()), client) })
		// The runner fails if it starts with a revoked identity, so let a new token take effect first.
		select {
		case <-id.Checked():
		case <-ctx.Done():
		}
	} else if p := c.access.Profile; p != nil {
		p.MarkStable(client.Conn())
		wg.Go(func() { p.Keep(ctx, c.log, p.PollMembers(client.Conn())) })
		if len(c.access.Endpoints) == 0 {
			wg.Go(func() { p.Steer(ctx, c.log, client, client.Endpoints()) })
		}
	}
	return func() {
		cancel()
		wg.Wait()
	}
}
