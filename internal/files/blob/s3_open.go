package blob

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/files/textfile"
)

const (
	amazonEndpoint = "https://s3.amazonaws.com"
	// attempts is how often the client tries a request. It covers a broken connection in the middle
	// of a large upload, and leaves outages to the caller.
	attempts = 3
)

// openS3 opens BUCKET/PREFIX. Its errors do not quote malformed input, which may contain keys.
func openS3(location string, o Options) (Store, error) {
	if o.Getenv == nil {
		o.Getenv = func(name string) string { return strings.TrimSpace(os.Getenv(name)) }
	}
	name, prefix, err := splitLocation(location)
	if err != nil {
		return nil, err
	}
	endpoint, err := parseEndpoint(cmp.Or(o.configuredEndpoint(), amazonEndpoint))
	if err != nil {
		return nil, err
	}
	if strings.HasPrefix(strings.TrimRight(endpoint.Path, "/"), "/"+name+"/"+prefix) || prefix != "" && strings.Trim(endpoint.Path, "/")+"/" == name+"/"+prefix {
		return nil, fmt.Errorf("--s3-endpoint names a folder in the bucket: end it before /%s, and give the folder as in s3://%[1]s/PREFIX", name)
	}
	transport, err := newTransport(endpoint, o.CACert)
	if err != nil {
		return nil, err
	}
	provider, help, err := chooseKeys(o)
	if err != nil {
		return nil, err
	}
	b := &bucket{caller: newCaller(o.StallTimeout), keys: credentials.New(provider), keysHelp: help, name: name, prefix: prefix, partSize: defaultPartSize}
	b.endpoint = endpoint.Scheme + "://" + strings.ToLower(endpoint.Host) + strings.TrimRight(endpoint.Path, "/")
	for _, r := range routesTo(endpoint, name) {
		region, err := chooseRegion(r.host, o)
		if err != nil {
			return nil, err
		}
		via := routeTransport{next: cmp.Or[http.RoundTripper](o.transport, transport), path: r.path, keys: b.keys}
		if o.configuredEndpoint() != "" {
			if via.amazon, err = newAmazonHost(endpoint.Scheme, r, name, region); err != nil {
				return nil, err
			}
		}
		client, err := minio.NewCore(r.host, &minio.Options{
			Creds: b.keys, Secure: endpoint.Scheme == "https", Transport: via, MaxRetries: attempts,
			Region: region, BucketLookup: r.style,
		})
		if err == nil {
			// A dual-stack name also works with IPv6 alone, but does not resolve to a private endpoint.
			client.SetS3EnableDualstack(o.configuredEndpoint() == "" || strings.Contains(r.host, "dualstack."))
			b.routes = append(b.routes, client)
		} else if len(b.routes) == 0 {
			return nil, fmt.Errorf("invalid --s3-endpoint: %w", err)
		}
	}
	if len(b.routes) == 1 {
		b.client.Store(b.routes[0])
	}
	return b, nil
}

// configuredEndpoint returns the S3 server's URL, or "" if it is left to Muster.
func (o Options) configuredEndpoint() string {
	return cmp.Or(o.Endpoint, o.Getenv("AWS_ENDPOINT_URL_S3"), o.Getenv("AWS_ENDPOINT_URL"))
}

// regionalHost matches the name of Amazon S3 in one region.
var regionalHost = lazyregexp.New(`^s3[.-](?:dualstack\.)?([a-z]{2}(?:-[a-z]+)+-\d+)\.amazonaws\.com\b`)

// chooseRegion returns the bucket's region, or "" if the server must be asked. A regional host of
// Amazon accepts only signatures for its own region.
func chooseRegion(host string, o Options) (string, error) {
	m := regionalHost.FindStringSubmatch(host)
	switch {
	case m == nil:
		return cmp.Or(o.Region, o.Getenv("AWS_REGION"), o.Getenv("AWS_DEFAULT_REGION")), nil
	case o.Region != "" && o.Region != m[1]:
		return "", fmt.Errorf("the S3 endpoint is in the region %s, but --s3-region is %s: remove one", m[1], o.Region)
	}
	return m[1], nil
}

// s3Address matches SCHEME://BUCKET.s3.DOMAIN/PREFIX and SCHEME://s3.DOMAIN/BUCKET/PREFIX. Where the
// bucket is in other addresses cannot be told.
var s3Address = lazyregexp.New(`^(https?://)(?:([a-z0-9.-]+)\.)?(s3[.-][a-z0-9.-]+(?::\d+)?)(/[^?#]*)?$`)

// openAddress opens an archive by its web address, as a provider's console shows it.
func openAddress(address string, o Options) (Store, error) {
	const remedy = "give s3://BUCKET/PREFIX, and the server's URL in --s3-endpoint"
	m := s3Address.FindStringSubmatch(address)
	if m == nil || m[2] == "" && strings.Trim(m[4], "/") == "" {
		return nil, errors.New("the location is an HTTP URL: " + remedy)
	}
	location, err := url.PathUnescape(strings.TrimPrefix(m[2]+m[4], "/"))
	if err != nil || o.Endpoint != "" && strings.TrimRight(o.Endpoint, "/") != m[1]+m[3] {
		return nil, errors.New("the location is an HTTP URL: " + remedy)
	}
	o.Endpoint = m[1] + m[3]
	return openS3(location, o)
}

// splitLocation returns the bucket and the prefix, which is empty or ends in a slash.
func splitLocation(location string) (name, prefix string, err error) {
	name, prefix, _ = strings.Cut(location, "/")
	switch prefix = strings.Trim(prefix, "/"); {
	case strings.ContainsAny(name, ":@") || strings.Contains(prefix, "?"):
		return "", "", errors.New("an S3 location has only a bucket and a prefix: give the server in --s3-endpoint, and the keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	case s3utils.CheckValidBucketName(name) != nil:
		return "", "", errors.New("invalid bucket name: give s3://BUCKET/PREFIX, where BUCKET has 3 to 63 letters, digits, dots and hyphens")
	case prefix == "":
		return name, "", nil
	case !validName(prefix):
		return "", "", errors.New("invalid S3 prefix: remove backslashes, double slashes, and dots at the start of a folder's name")
	}
	return name, prefix + "/", nil
}

// parseEndpoint parses a server's URL. A bare host means HTTPS.
func parseEndpoint(text string) (*url.URL, error) {
	if text = strings.TrimSpace(text); !strings.Contains(text, "://") {
		text = "https://" + text
	}
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil || u.RawQuery != "" {
		return nil, errors.New("invalid --s3-endpoint: give only a scheme, a host, a port and a path, as in https://s3.example.com:9000")
	}
	return u, nil
}

func newTransport(endpoint *url.URL, caFile string) (*http.Transport, error) {
	transport, err := minio.DefaultTransport(endpoint.Scheme == "https")
	if err != nil {
		return nil, err
	}
	transport.ResponseHeaderTimeout = 0 // the watchdog allows more time for larger objects
	if caFile == "" {
		return transport, nil
	}
	if endpoint.Scheme != "https" {
		return nil, errors.New("--s3-cacert has no effect without TLS: start --s3-endpoint with https://")
	}
	pem, err := textfile.ReadPEM(caFile)
	if err != nil {
		return nil, fmt.Errorf("--s3-cacert: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("--s3-cacert: %s holds no certificate: give a file in PEM format", caFile)
	}
	transport.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots}
	return transport, nil
}
