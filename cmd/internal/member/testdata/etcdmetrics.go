// Command etcdmetrics starts an etcd and prints the names of all metrics that it declares: a scrape lacks those that
// have labels and nothing to count yet. It is run in the module that has etcd's server, see make differential-record.
package main

import (
	"fmt"
	"log"
	"maps"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/server/v3/embed"
	_ "go.etcd.io/etcd/server/v3/etcdmain" // has the proxy's
)

func main() {
	names, err := declared()
	if err != nil {
		log.Fatal(err)
	}
	for _, name := range names {
		fmt.Println(name)
	}
}

func declared() ([]string, error) {
	dir, err := os.MkdirTemp("", "etcd-metrics")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	cfg := embed.NewConfig()
	cfg.Dir, cfg.LogLevel, cfg.Metrics = dir, "fatal", "extensive"
	cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	cfg.ListenPeerUrls = cfg.ListenClientUrls
	etcd, err := embed.StartEtcd(cfg)
	if err != nil {
		return nil, err
	}
	defer etcd.Close()
	// Those of gRPC are declared when clients are served.
	r, err := http.Get("http://" + etcd.Clients[0].Addr().String() + "/health")
	if err != nil {
		return nil, err
	}
	r.Body.Close()

	all := make(chan *prometheus.Desc)
	go func() {
		prometheus.DefaultRegisterer.(*prometheus.Registry).Describe(all)
		close(all)
	}()
	names := map[string]bool{}
	for d := range all {
		names[regexp.MustCompile(`fqName: "([^"]+)"`).FindStringSubmatch(d.String())[1]] = true
	}
	return slices.Sorted(maps.Keys(names)), nil
}
