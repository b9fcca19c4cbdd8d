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
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"gopkg.in/ini.v1"

	"fediversity.eu/tf-hosts/backend/client"
)

// Open returns a client for s3://BUCKET/KEY?endpoint=URL&region=REGION&profile=PROFILE. A setting comes from the
// address, then from the AWS_* variables, then from the profile. Open gets the credentials, but does not contact the bucket.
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
		if key != "endpoint" && key != "region" && key != "profile" {
			return nil, fmt.Errorf("unknown setting %q: must be endpoint, region or profile", key)
		}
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
	region := cmp.Or(query.Get("region"), getenv("AWS_REGION"), getenv("AWS_DEFAULT_REGION"), p.settings["region"])
	source, provider, err := findCredentials(p, query.Get("profile") != "", region, getenv)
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
func findCredentials(p profile, chosen bool, region string, getenv func(string) string) (string, credentials.Provider, error) {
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
