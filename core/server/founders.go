package server

import (
	"errors"
	"time"

	"github.com/spf13/pflag"
)

// Founders say where the members that found a cluster find each other, if not in
// InitialCluster: in DNS, or in the registry that another cluster keeps. The command that
// starts the member looks there; a member that has its data doesn't need to.
type Founders struct {
	// SRV is a domain whose records _etcd-server._tcp and _etcd-server-ssl._tcp name the
	// members; SRVName is a suffix to those two names.
	SRV, SRVName string
	// Token is the cluster's in the registry at Endpoints, under /_etcd/registry.
	Token                       string
	Endpoints                   []string
	DialTimeout, RequestTimeout time.Duration
	Insecure, SkipVerify        bool // without TLS; without looking at the certificate
	Cert, Key, CA               string
	User, Password              string
}

func (d *Founders) addFlags(fs *pflag.FlagSet) {
	fs.StringVar(&d.SRV, "discovery-srv", d.SRV, "a domain whose SRV records _etcd-server._tcp and _etcd-server-ssl._tcp are the founding members, instead of --initial-cluster")
	fs.StringVar(&d.SRVName, "discovery-srv-name", d.SRVName, "a suffix to the names of --discovery-srv: x for _etcd-server-x._tcp")
	fs.StringVar(&d.Token, "discovery-token", d.Token, "the new cluster's name in another cluster, where its founding members find each other, instead of --initial-cluster")
	fs.Var(List(&d.Endpoints, "endpoints"), "discovery-endpoints", "the members of the cluster where --discovery-token is looked up")
	fs.DurationVar(&d.DialTimeout, "discovery-dial-timeout", d.DialTimeout, "how long connecting to --discovery-endpoints may take")
	fs.DurationVar(&d.RequestTimeout, "discovery-request-timeout", d.RequestTimeout, "how long a request to --discovery-endpoints may take")
	fs.BoolVar(&d.Insecure, "discovery-insecure-transport", d.Insecure, "talk to --discovery-endpoints without TLS, unless the URLs say https")
	fs.BoolVar(&d.SkipVerify, "discovery-insecure-skip-tls-verify", d.SkipVerify, "don't look at the certificate of --discovery-endpoints: for tests only")
	fs.StringVar(&d.Cert, "discovery-cert", d.Cert, "certificate shown to --discovery-endpoints")
	fs.StringVar(&d.Key, "discovery-key", d.Key, "key of --discovery-cert")
	fs.StringVar(&d.CA, "discovery-cacert", d.CA, "authorities that --discovery-endpoints have their certificates from")
	fs.StringVar(&d.User, "discovery-user", d.User, "user[:password] at --discovery-endpoints")
	fs.StringVar(&d.Password, "discovery-password", d.Password, "password of --discovery-user")
}

// Sought tells that the founding members have to be looked for.
func (c *Config) Sought() bool {
	return (c.Founders.SRV != "" || c.Founders.Token != "") && c.InitialClusterState != "existing" && !c.served()
}

func (c *Config) validateFounders() (errs []error) {
	d := &c.Founders
	if d.SRV != "" && d.Token != "" || c.InitialCluster != "" && c.Sought() {
		errs = append(errs, errors.New("--initial-cluster, --discovery-srv and --discovery-token: each says who founds the cluster: give one of them"))
	}
	if (d.Token == "") != (len(d.Endpoints) == 0) {
		errs = append(errs, errors.New("--discovery-token and --discovery-endpoints: each needs the other"))
	}
	return errs
}
