package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"gopkg.in/ini.v1"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Open returns a client for s3://BUCKET/KEY?endpoint=URL&region=REGION&profile=PROFILE. A setting comes from the
// address, then from the AWS_* variables, then from the profile. An http endpoint on another machine needs
// allow_plain_http=true in the address. Open gets the credentials, but does not contact the bucket.
func Open(ctx context.Context, address string, getenv func(string) string) (_ *Client, err error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "s3" || u.User != nil || u.Fragment != "" || len(u.Path) < 2 { // it may contain a secret
		return nil, errors.New("invalid address of the state: must be s3://BUCKET/KEY, without credentials")
	}
	c := &Client{bucket: u.Host, key: u.Path[1:]}
	defer c.wrap("opening", &err)
	query, err := url.ParseQuery(u.RawQuery)
	if err := cmp.Or(err, s3utils.CheckValidBucketName(c.bucket), s3utils.CheckValidObjectName(c.key)); err != nil {
		return nil, err
	}
	for key := range query {
		if !slices.Contains([]string{"endpoint", "region", "profile", "allow_plain_http"}, key) {
			return nil, fmt.Errorf("unknown setting %q: must be endpoint, region, profile or allow_plain_http", key)
		}
	}
	allowPlainHTTP, err := strconv.ParseBool(cmp.Or(query.Get("allow_plain_http"), "false"))
	if err != nil {
		return nil, fmt.Errorf("invalid allow_plain_http %q: must be true or false", query.Get("allow_plain_http"))
	}
	p, err := readProfile(cmp.Or(query.Get("profile"), getenv("AWS_PROFILE")), getenv)
	if err != nil {
		return nil, err
	}
	endpoint, err := url.Parse(cmp.Or(query.Get("endpoint"), getenv("AWS_ENDPOINT_URL_S3"), getenv("AWS_ENDPOINT_URL"),
		p.settings["endpoint_url"], "https://s3.amazonaws.com"))
	if err != nil || endpoint.Scheme != "https" && endpoint.Scheme != "http" || endpoint.User != nil || len(endpoint.Path) > 1 {
		return nil, errors.New("invalid endpoint: must be https://HOST or http://HOST, with an optional port")
	}
	if err := checkRoute(endpoint, allowPlainHTTP); err != nil {
		return nil, err
	}
	var ca []byte
	bundle := cmp.Or(getenv("AWS_CA_BUNDLE"), p.settings["ca_bundle"])
	if bundle != "" {
		if ca, err = os.ReadFile(bundle); err != nil {
			return nil, fmt.Errorf("reading AWS_CA_BUNDLE: %w", err)
		}
	}
	transport, err := client.NewTransport(client.Config{CAPEM: string(ca)})
	if err != nil {
		return nil, fmt.Errorf("reading AWS_CA_BUNDLE: %q has no certificate in PEM format", bundle)
	}
	c.http = &http.Client{Transport: transport, Timeout: 30 * time.Second}
	c.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse } // it would get the token
	region := cmp.Or(query.Get("region"), getenv("AWS_REGION"), getenv("AWS_DEFAULT_REGION"), p.settings["region"])
	source, provider, err := findCredentials(p, query.Get("profile") != "", region, allowPlainHTTP, getenv)
	if err != nil {
		return nil, err
	}
	creds := credentials.New(provider)
	if _, err := creds.GetWithContext(&credentials.CredContext{Client: c.http, Context: ctx}); err != nil {
		return nil, fmt.Errorf("%s: %w", source, err)
	}
	c.core, err = minio.NewCore(endpoint.Host, &minio.Options{
		Creds: creds, Secure: endpoint.Scheme == "https", Region: region, Transport: transport,
		MaxRetries: 1, // the relay has to notice every lost response
	})
	if err != nil {
		return nil, err
	}
	return c, nil
}

// AllowPlainHTTP returns the address with allow_plain_http=true.
func AllowPlainHTTP(address string) string {
	base, text, _ := strings.Cut(address, "?")
	return base + "?allow_plain_http=true&" + text // the first value counts
}

// checkRoute refuses an endpoint whose route is not trusted.
func checkRoute(endpoint *url.URL, allowPlainHTTP bool) error {
	if client.RouteTo(endpoint, allowPlainHTTP).IsTrusted() {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitUsage,
		"use an https endpoint; if the network is encrypted, add allow_plain_http=true to the address of the state, or set TF_HOSTS_ALLOW_PLAIN_HTTP=1",
		fmt.Errorf("connecting to %s://%s: %w", endpoint.Scheme, endpoint.Host, client.ErrPlainHTTP))
}

// profile is a profile of the AWS command line.
type profile struct {
	name     string
	settings map[string]string
	file     string // the file with the credentials, or ""
}

// readProfile reads a profile from both AWS files. If name is empty, it reads the default profile, which may be missing.
func readProfile(name string, getenv func(string) string) (profile, error) {
	p := profile{name: cmp.Or(name, "default"), settings: map[string]string{}}
	files := []string{
		cmp.Or(getenv("AWS_CONFIG_FILE"), filepath.Join("/", getenv("HOME"), ".aws", "config")),
		cmp.Or(getenv("AWS_SHARED_CREDENTIALS_FILE"), filepath.Join("/", getenv("HOME"), ".aws", "credentials")),
	}
	for _, file := range files {
		sections, err := ini.LoadSources(ini.LoadOptions{Loose: true, AllowNestedValues: true}, file)
		if errors.As(err, new(*fs.PathError)) {
			return p, err
		} else if err != nil { // the error quotes the line, which may be a secret
			return p, fmt.Errorf("%q is not a valid INI file", file)
		}
		for _, section := range sections.Sections() {
			if strings.TrimPrefix(section.Name(), "profile ") != p.name {
				continue
			}
			for key, value := range section.KeysHash() {
				p.settings[key] = value
				if key == "aws_access_key_id" || key == "credential_process" || key == "sso_role_name" {
					p.file = file
				}
			}
		}
	}
	if name != "" && len(p.settings) == 0 {
		return p, fmt.Errorf("the AWS profile %q is not in %q or %q", name, files[0], files[1])
	}
	return p, nil
}

// findCredentials returns the first source of credentials that is configured, and the text for its errors. It never
// falls back from a source that fails. If chosen is set, only the profile counts.
func findCredentials(p profile, chosen bool, region string, allowPlainHTTP bool, getenv func(string) string) (string, credentials.Provider, error) {
	const none = "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"
	role := &credentials.IAM{Region: region}
	id, secret, token := getenv("AWS_ACCESS_KEY_ID"), getenv("AWS_SECRET_ACCESS_KEY"), getenv("AWS_WEB_IDENTITY_TOKEN_FILE")
	switch {
	case !chosen && (id == "") != (secret == ""):
		return "", nil, errors.New("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set")
	case !chosen && id != "":
		return "", &credentials.Static{Value: credentials.Value{
			AccessKeyID: id, SecretAccessKey: secret, SessionToken: getenv("AWS_SESSION_TOKEN"), SignerType: credentials.SignatureV4,
		}}, nil
	case !chosen && token != "":
		role.Endpoint = cmp.Or(getenv("AWS_ENDPOINT_URL_STS"), getenv("AWS_ENDPOINT_URL"))
		if role.Endpoint != "" {
			sts, err := url.Parse(role.Endpoint)
			if err != nil || sts.Host == "" {
				return "", nil, errors.New("invalid AWS_ENDPOINT_URL_STS or AWS_ENDPOINT_URL: must be https://HOST or http://HOST")
			}
			if err := checkRoute(sts, allowPlainHTTP); err != nil {
				return "", nil, err
			}
		}
		role.EKSIdentity.TokenFile, role.EKSIdentity.RoleARN = token, getenv("AWS_ROLE_ARN")
		return "assuming a role with AWS_WEB_IDENTITY_TOKEN_FILE", role, nil
	case p.settings["role_arn"] != "":
		return "", nil, fmt.Errorf("role_arn in the AWS profile %q is not supported; set the variables that "+
			`"aws configure export-credentials --format env" prints`, p.name)
	case p.file != "":
		return fmt.Sprintf("reading the AWS profile %q", p.name), &credentials.FileAWSCredentials{Filename: p.file, Profile: p.name}, nil
	case getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") != "" || getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI") != "":
		return "getting the credentials of the container", role, nil
	case strings.EqualFold(getenv("AWS_EC2_METADATA_DISABLED"), "true"):
		return "", nil, errors.New(none)
	}
	role.Endpoint = getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT")
	role.Client = &http.Client{Transport: &http.Transport{}, Timeout: 2 * time.Second} // no proxy; outside EC2, nobody answers
	return none + "; asking for the role of this machine", role, nil
}
