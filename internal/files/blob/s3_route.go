package blob

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"github.com/minio/minio-go/v7/pkg/signer"
)

// A route is one way to address a bucket: HOST/PATH/BUCKET/KEY, or BUCKET.HOST/PATH/KEY.
type route struct {
	host, path string
	style      minio.BucketLookupType
}

// routesTo returns the ways in which an endpoint may reach a bucket, the likeliest first. A name that
// the endpoint shares with the bucket may be a coincidence, so only the server can tell.
func routesTo(endpoint *url.URL, bucket string) []route {
	host, path := strings.ToLower(endpoint.Host), strings.TrimRight(endpoint.Path, "/")
	routes := []route{{host, path, minio.BucketLookupAuto}}
	if parent, ok := strings.CutSuffix(path, "/"+bucket); ok {
		path = parent
		routes = slices.Insert(routes, 0, route{host, path, minio.BucketLookupAuto})
	}
	if parent, ok := strings.CutPrefix(host, bucket+"."); ok {
		return append(routes, route{parent, path, minio.BucketLookupDNS})
	}
	_, notIP := netip.ParseAddr(endpoint.Hostname())
	if notIP == nil || s3utils.IsAmazonEndpoint(*endpoint) || s3utils.IsVirtualHostSupported(*endpoint, bucket) {
		return routes // an address has no subdomains, and the client knows the others
	}
	return append(routes, route{host, path, minio.BucketLookupDNS})
}

// chooseRoute sets b.client to the first client that can list the bucket. Nothing else is sent until
// then, because a server could store a misaddressed object under another name.
func (b *bucket) chooseRoute(ctx context.Context) error {
	if b.client.Load() != nil {
		return nil
	}
	var first, understood, last error
	for i, client := range b.routes {
		if last = cmp.Or(b.probe(ctx, client), ctx.Err()); last == nil {
			b.client.Store(client)
			return nil
		}
		if i == 0 {
			first = last
		}
		switch minio.ToErrorResponse(last).Code {
		case minio.NoSuchBucket, minio.AccessDenied, minio.AuthorizationHeaderMalformed, "InvalidAccessKeyId", "SignatureDoesNotMatch":
			understood = cmp.Or(understood, last)
		}
	}
	// The first route's NoSuchKey means that it is the wrong one, not that an object is missing.
	if _, answered := errors.AsType[minio.ErrorResponse](last); answered || minio.ToErrorResponse(first).Code == minio.NoSuchKey {
		first = last
	}
	return cmp.Or(understood, first)
}

// probe returns nil if the client can read the first page of a listing, which may be empty.
func (b *bucket) probe(ctx context.Context, client *minio.Core) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	listed := false
	ctx = tracePages(ctx, func() { listed = true; cancel() })
	options := minio.ListObjectsOptions{Prefix: b.prefix, Recursive: true, MaxKeys: 1, FetchOwner: new(false)}
	for o := range client.ListObjectsIter(ctx, b.name, options) {
		if listed {
			break
		}
		return o.Err
	}
	return nil
}

// A routeTransport sends requests to an endpoint's own host and path, which the client cannot do.
type routeTransport struct {
	next   http.RoundTripper
	path   string
	amazon *amazonHost // nil if the client chooses the host
	keys   *credentials.Credentials
}

func (t routeTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	notePage(r)
	r, err := t.address(r)
	if err != nil {
		return nil, err
	}
	response, err := t.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	if t.amazon != nil && t.amazon.follow(r, response) {
		return nil, errors.Join(errRedirected, response.Body.Close())
	}

	// A server that ignores the bucket in the host's name lists its buckets instead, and the client
	// would take that for an empty bucket.
	isProbe := r.URL.Query().Get("max-keys") == "1" || r.URL.Query().Has("location")
	if isProbe && response.StatusCode == http.StatusOK &&
		bytes.Contains(peekBody(response), []byte("<ListAllMyBucketsResult")) {
		return nil, errors.Join(errors.New("the server ignores the bucket in its host name"), response.Body.Close())
	}
	return response, nil
}

// address returns r with the endpoint's host and path, and a signature that covers them.
func (t routeTransport) address(r *http.Request) (*http.Request, error) {
	// The signature's scope ends in DATE/REGION/s3/.
	scope, _, _ := strings.Cut(r.Header.Get("Authorization"), "/s3/aws4_request")
	region, host := scope[strings.LastIndex(scope, "/")+1:], r.URL.Host
	if t.amazon != nil {
		host = t.amazon.hostFor(region)
	}
	if t.path == "" && host == r.URL.Host {
		return r, nil
	}

	keys, err := t.keys.GetWithContext(&credentials.CredContext{Context: r.Context()})
	if err != nil {
		return nil, keysError{err}
	}
	r = r.Clone(r.Context())
	r.Host, r.URL.Host, r.URL.Path = host, host, t.path+r.URL.Path
	r.URL.RawPath = s3utils.EncodePath(r.URL.Path)
	return signer.SignV4(*r, keys.AccessKeyID, keys.SecretAccessKey, keys.SessionToken, region), nil
}

// peekBody returns the start of a response's body without consuming it.
func peekBody(response *http.Response) []byte {
	body := bufio.NewReader(response.Body)
	start, _ := body.Peek(512) // a body may be shorter
	response.Body = struct {
		io.Reader
		io.Closer
	}{body, response.Body}
	return start
}
