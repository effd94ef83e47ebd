package blob

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

// chooseKeys returns the one source of S3 keys, and what to check if its keys do not work. There is
// no fallback from one source to the next, so only o.IAM can cause a request to a metadata service.
func chooseKeys(o Options) (provider credentials.Provider, help string, err error) {
	if o.IAM {
		iam, err := newIAM(o)
		return iam, "check the role of this machine or pod, or remove --s3-iam to use static keys", err
	}
	switch id, secret := o.Getenv("AWS_ACCESS_KEY_ID"), o.Getenv("AWS_SECRET_ACCESS_KEY"); {
	case id != "" && secret != "":
		keys := credentials.Value{AccessKeyID: id, SecretAccessKey: secret, SessionToken: o.Getenv("AWS_SESSION_TOKEN"), SignerType: credentials.SignatureV4}
		return &credentials.Static{Value: keys}, "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN", nil
	case id != "" || secret != "":
		return nil, "", errors.New("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set: set both")
	}
	file := o.Getenv("AWS_SHARED_CREDENTIALS_FILE")
	if file == "" {
		home := cmp.Or(o.Getenv("HOME"), o.Getenv("USERPROFILE"))
		file = filepath.Join(home, ".aws", "credentials")
		if _, err := os.Stat(file); home == "" || err != nil {
			return nil, "", errors.New("no S3 keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SHARED_CREDENTIALS_FILE; to use the role of a cloud machine or pod, add --s3-iam")
		}
	}
	profile := cmp.Or(o.Getenv("AWS_PROFILE"), "default")
	return keysFile{&credentials.FileAWSCredentials{Filename: file, Profile: profile}}, fmt.Sprintf("check the profile [%s] in %s", profile, file), nil
}

// A keysFile reads keys from an AWS credentials file.
type keysFile struct {
	*credentials.FileAWSCredentials
}

func (f keysFile) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	keys, err := f.FileAWSCredentials.RetrieveWithCredContext(cc)
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		// A missing file must not look like a missing object.
		return keys, kindError{errors.New(pathErr.Error()), errMisconfigured}
	}
	if err != nil || keys.AccessKeyID == "" {
		// The parser's errors quote lines, which may hold a key.
		return keys, kindError{errors.New("the file is malformed, or the profile has no keys"), errMisconfigured}
	}
	return keys, nil
}

// newIAM returns the provider for a web identity token, a container's role or a machine's role. It
// honours the variables with which the AWS SDKs redirect those services.
func newIAM(o Options) (*credentials.IAM, error) {
	transport := &http.Transport{Proxy: proxyUnlessLinkLocal, DisableKeepAlives: true}
	iam := &credentials.IAM{Region: o.Region, Client: &http.Client{Timeout: o.StallTimeout, Transport: transport}}
	if o.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE") == "" {
		if o.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")+o.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI") == "" {
			iam.Endpoint = strings.TrimSuffix(o.Getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT"), "/")
		}
		return iam, nil
	}

	// The token is a secret, so it never goes to a server that was named for S3 alone.
	configured := cmp.Or(o.Getenv("AWS_ENDPOINT_URL_STS"), o.Getenv("AWS_ENDPOINT_URL"))
	if configured == "" {
		return iam, nil
	}
	sts, err := parseEndpoint(configured)
	if err != nil {
		return nil, errors.New("invalid AWS_ENDPOINT_URL_STS or AWS_ENDPOINT_URL: give only a scheme, host and path")
	}
	iam.Endpoint = sts.String()

	// --s3-cacert applies if one server has both services.
	if s3, err := parseEndpoint(o.configuredEndpoint()); err == nil && s3.Host == sts.Host {
		shared, err := newTransport(s3, o.CACert)
		if err != nil {
			return nil, err
		}
		transport.TLSClientConfig = shared.TLSClientConfig
	}
	return iam, nil
}

// proxyUnlessLinkLocal keeps requests for a metadata service away from an HTTP proxy, which would
// return the keys of the proxy's own machine.
func proxyUnlessLinkLocal(r *http.Request) (*url.URL, error) {
	if addr, err := netip.ParseAddr(r.URL.Hostname()); err == nil && addr.IsLinkLocalUnicast() {
		return nil, nil
	}
	return http.ProxyFromEnvironment(r)
}
