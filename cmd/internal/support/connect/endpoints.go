package connect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
)

// Discover returns the client endpoints in the SRV records of domain. It omits endpoints without
// TLS unless insecure is true. If name is not empty, it is appended to the SRV service name, as in
// "etcd-client-NAME".
func Discover(ctx context.Context, domain, name string, insecure bool, warnings io.Writer) ([]string, error) {
	if name != "" {
		name = "-" + name
	}
	var found []string
	last := errors.New("no usable SRV record")
	for _, s := range []struct{ service, scheme string }{{"etcd-client-ssl", "https"}, {"etcd-client", "http"}} {
		_, records, err := net.DefaultResolver.LookupSRV(ctx, s.service+name, "tcp", domain)
		if err != nil {
			last = err
			continue
		}
		for _, r := range records {
			e := s.scheme + "://" + net.JoinHostPort(strings.TrimSuffix(r.Target, "."), strconv.Itoa(int(r.Port)))
			if s.scheme == "http" && !insecure {
				fmt.Fprintf(warnings, "ignoring discovered insecure endpoint %q\n", e)
				continue
			}
			found = append(found, e)
		}
	}
	if len(found) > 0 {
		return found, nil
	}
	return nil, last
}
