package server

import (
	"errors"
	"time"

	"github.com/spf13/pflag"
)

// Founders configures how the initial members of a cluster discover each other when InitialCluster
// is empty: through DNS, or through keys in another cluster. The command that starts the member
// performs the discovery. A member that already has data skips it.
type Founders struct {
	// SRV is a domain whose _etcd-server._tcp and _etcd-server-ssl._tcp records list the members.
	// SRVName is a suffix for those two service names.
	SRV, SRVName string
	// Token identifies the new cluster in the discovery cluster, which is reached at Endpoints. The
	// new members register in the discovery cluster under /_etcd/registry.
	Token                       string
	Endpoints                   []string
	DialTimeout, RequestTimeout time.Duration
	Insecure, SkipVerify        bool // disable TLS; skip certificate verification
	Cert, Key, CA               string
	User, Password              string
}

func (d *Founders) addFlags(fs *pflag.FlagSet) {
	fs.StringVar(&d.SRV, "discovery-srv", d.SRV, "domain whose _etcd-server._tcp and _etcd-server-ssl._tcp SRV records list the initial members; replaces --initial-cluster")
	fs.StringVar(&d.SRVName, "discovery-srv-name", d.SRVName, "suffix for the SRV service names; for example, 'x' selects _etcd-server-x._tcp")
	fs.StringVar(&d.Token, "discovery-token", d.Token, "token under which the initial members register in the discovery cluster; replaces --initial-cluster")
	fs.Var(List(&d.Endpoints, "endpoints"), "discovery-endpoints", "client endpoints of the discovery cluster for --discovery-token")
	fs.DurationVar(&d.DialTimeout, "discovery-dial-timeout", d.DialTimeout, "timeout for connecting to --discovery-endpoints")
	fs.DurationVar(&d.RequestTimeout, "discovery-request-timeout", d.RequestTimeout, "timeout for requests to --discovery-endpoints")
	fs.BoolVar(&d.Insecure, "discovery-insecure-transport", d.Insecure, "connect to --discovery-endpoints without TLS, unless the URLs use https")
	fs.BoolVar(&d.SkipVerify, "discovery-insecure-skip-tls-verify", d.SkipVerify, "do not verify the certificates of --discovery-endpoints (for tests only)")
	fs.StringVar(&d.Cert, "discovery-cert", d.Cert, "client certificate for --discovery-endpoints")
	fs.StringVar(&d.Key, "discovery-key", d.Key, "private key for --discovery-cert")
	fs.StringVar(&d.CA, "discovery-cacert", d.CA, "CA certificates used to verify --discovery-endpoints")
	fs.StringVar(&d.User, "discovery-user", d.User, "user[:password] for --discovery-endpoints")
	fs.StringVar(&d.Password, "discovery-password", d.Password, "password of --discovery-user")
}

// Sought reports whether the initial members must be discovered before this member starts.
func (c *Config) Sought() bool {
	return (c.Founders.SRV != "" || c.Founders.Token != "") && c.InitialClusterState != "existing" && !c.hasData()
}

func (c *Config) validateDiscovery() (errs []error) {
	d := &c.Founders
	if d.SRV != "" && d.Token != "" || c.InitialCluster != "" && c.Sought() {
		errs = append(errs, errors.New("--initial-cluster, --discovery-srv and --discovery-token: these flags are mutually exclusive: set only one"))
	}
	if (d.Token == "") != (len(d.Endpoints) == 0) {
		errs = append(errs, errors.New("--discovery-token and --discovery-endpoints: these flags must be set together"))
	}
	return errs
}
