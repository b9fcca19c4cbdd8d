package s3_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/minio/minio-go/v7/pkg/signer"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/s3"
	"fediversity.eu/tf-hosts/internal/testbed/servertest"
)

func state(serial int) []byte { return fmt.Appendf(nil, `{"lineage": "l", "serial": %d}`, serial) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, address string, getenv func(string) string) *s3.Client {
	t.Helper()
	c, err := s3.Open(t.Context(), address, getenv)
	must(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

// through returns a client whose requests go to handle, which may pass them on to the server.
func through(t *testing.T, server *servertest.Server, handle func(w http.ResponseWriter, r *http.Request, server http.Handler)) *s3.Client {
	next := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: server.Host})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(w, r, next) }))
	t.Cleanup(proxy.Close)
	return open(t, "s3://states/fleet.tfstate?endpoint="+proxy.URL, server.Getenv)
}

func notImplemented(w http.ResponseWriter) {
	http.Error(w, "<Error><Code>NotImplemented</Code></Error>", http.StatusNotImplemented)
}

func TestServerWithoutConditionalWritesIsRefused(t *testing.T) {
	server := servertest.PlainS3(t)
	direct := open(t, server.Address, server.Getenv)
	ignoring := through(t, server, func(w http.ResponseWriter, r *http.Request, next http.Handler) { // like Garage
		r.Header.Del("If-None-Match")
		next.ServeHTTP(w, signer.SignV4(*r, "tester", servertest.Secret, "", "us-east-1")) // the signature covered the header
	})
	refusing := through(t, server, func(w http.ResponseWriter, r *http.Request, next http.Handler) { // like Backblaze B2
		if r.Header.Get("If-None-Match") != "" {
			notImplemented(w)
			return
		}
		next.ServeHTTP(w, r)
	})
	for _, c := range []*s3.Client{ignoring, refusing} {
		if err := c.Lock(t.Context(), api.LockInfo{ID: "a"}); !errors.Is(err, s3.ErrNoConditions) {
			t.Errorf("Lock() = %v, want ErrNoConditions", err)
		}
		if holder, err := direct.Holder(t.Context()); holder != nil || err != nil {
			t.Errorf("the lock afterwards is %v, %v", holder, err)
		}
	}
}

func TestLockSurvivesALostResponse(t *testing.T) {
	server := servertest.PlainS3(t)
	var fuse atomic.Int64
	c := through(t, server, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method == http.MethodPut && fuse.Add(-1) == 0 {
			next.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		next.ServeHTTP(w, r)
	})
	for lost := range int64(2) {
		fuse.Store(lost + 1)
		must(t, c.Lock(t.Context(), api.LockInfo{ID: "a"}))
		must(t, c.Unlock(t.Context(), api.LockInfo{ID: "a"}))
	}
}

func TestDelayedWriteDoesNotReplaceALaterState(t *testing.T) {
	server := servertest.PlainS3(t)
	ctx, direct := t.Context(), open(t, server.Address, server.Getenv)
	late := make(chan func(), 1)
	c := through(t, server, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method != http.MethodPut {
			next.ServeHTTP(w, r)
			return
		}
		body, _ := io.ReadAll(r.Body)
		r = r.Clone(ctx)
		r.Body = io.NopCloser(bytes.NewReader(body))
		late <- func() { next.ServeHTTP(httptest.NewRecorder(), r) }
		panic(http.ErrAbortHandler)
	})
	for _, serial := range []int{1, 3} { // without a state, and with one
		if err := c.Post(ctx, "", state(serial)); !errors.Is(err, api.ErrUnavailable) {
			t.Fatalf("Post() = %v, want ErrUnavailable", err)
		}
		must(t, direct.Post(ctx, "", state(serial+1)))
		(<-late)()
		if got, err := direct.Get(ctx); !bytes.Equal(got, state(serial+1)) {
			t.Errorf("state = %s, %v, want serial %d", got, err, serial+1)
		}
	}
}

func TestServerWithoutIfMatchStoresStates(t *testing.T) {
	c := through(t, servertest.PlainS3(t), func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Header.Get("If-Match") != "" {
			notImplemented(w)
			return
		}
		next.ServeHTTP(w, r)
	})
	must(t, c.Post(t.Context(), "", state(1)))
	must(t, c.Post(t.Context(), "", state(2)))
}

func TestSourcesOfCredentials(t *testing.T) {
	server, home := servertest.S3(t), t.TempDir()
	endpoint := "https://" + server.Host
	must(t, os.Mkdir(home+"/.aws", 0o700))
	for name, text := range map[string]string{
		".aws/credentials": "[default]\naws_access_key_id = tester\naws_secret_access_key = " + servertest.Secret +
			"\n[team]\naws_access_key_id = tester\naws_secret_access_key = " + servertest.Secret,
		".aws/config": "[profile team]\nregion = us-east-1\nendpoint_url = " + endpoint + "\nca_bundle = " + server.CAFile +
			"\n[profile program]\ncredential_process = cat " + home + "/process\n[profile role]\nrole_arn = r\nsource_profile = team",
		"process": `{"Version": 1, "AccessKeyId": "tester", "SecretAccessKey": "` + servertest.Secret + `"}`,
		"token":   "token-of-the-job",
		"damaged": "[default]\n" + servertest.Secret,
	} {
		must(t, os.WriteFile(filepath.Join(home, name), []byte(text), 0o600))
	}
	// A stand-in for AssumeRoleWithWebIdentity, after the API reference of AWS STS.
	sts := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("WebIdentityToken") != "token-of-the-job" || r.FormValue("RoleArn") != "deployer" {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		_, _ = io.WriteString(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
			<AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>tester</AccessKeyId><SecretAccessKey>`+servertest.Secret+
			`</SecretAccessKey><Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`)
	}))
	defer sts.Close()
	const address = "s3://states/a/b.tfstate"
	reach := "AWS_ENDPOINT_URL_S3=" + endpoint + " AWS_ENDPOINT_URL=http://127.0.0.1:1 AWS_CA_BUNDLE=" + server.CAFile
	identity := reach + " HOME=/nonexistent AWS_WEB_IDENTITY_TOKEN_FILE=" + home + "/token AWS_ENDPOINT_URL_STS=" + sts.URL
	for name, row := range map[string]struct {
		address, env string
		refusal      string // a word of the error of Open
	}{
		"default profile":     {address, reach, ""},
		"AWS_PROFILE":         {address, "AWS_PROFILE=team", ""},
		"profile before keys": {address + "?profile=team", "AWS_ACCESS_KEY_ID=x AWS_SECRET_ACCESS_KEY=x", ""},
		"credential_process":  {address + "?profile=program", reach, ""},
		"web identity":        {address, identity + " AWS_ROLE_ARN=deployer", ""},
		"refused identity":    {address, identity + " AWS_ROLE_ARN=other", "AWS_WEB_IDENTITY_TOKEN_FILE"},
		"none":                {address, reach + " HOME=/nonexistent", "AWS_ACCESS_KEY_ID"},
		"half a key":          {address, reach + " AWS_ACCESS_KEY_ID=tester", "AWS_SECRET_ACCESS_KEY"},
		"mistyped profile":    {address + "?profile=taem", reach, "taem"},
		"role_arn":            {address + "?profile=role", reach, "role_arn"},
		"damaged file":        {address, reach + " AWS_SHARED_CREDENTIALS_FILE=" + home + "/damaged", "damaged"},
		"mistyped setting":    {address + "?regoin=x", reach, "regoin"},
		"invalid setting":     {address + "?allow_plain_http=vpn", reach, "vpn"},
		"no key":              {"s3://states/", reach, "KEY"},
		"secret in address":   {"s3://tester:" + servertest.Secret + "@states/key", reach, "credentials"},
	} {
		env := servertest.Server{Env: strings.Fields("AWS_EC2_METADATA_DISABLED=true HOME=" + home + " " + row.env)}
		if row.refusal == "" {
			if _, err := open(t, row.address, env.Getenv).Get(t.Context()); !errors.Is(err, api.ErrNotFound) {
				t.Errorf("%s: Get() = %v, want ErrNotFound", name, err)
			}
		} else if _, err := s3.Open(t.Context(), row.address, env.Getenv); err == nil ||
			!strings.Contains(err.Error(), row.refusal) || strings.Contains(err.Error(), servertest.Secret) {
			t.Errorf("%s: Open() = %v, want an error with %q and without the secret", name, err, row.refusal)
		}
	}
}

// eavesdropper returns the URL of a server on another machine without TLS, and the number of its requests.
func eavesdropper(t *testing.T, handler http.Handler) (string, *atomic.Int64) {
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		handler.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return strings.Replace(server.URL, "127.0.0.1", servertest.OtherMachine, 1), &requests
}

func TestOtherMachinesNeedVerifiedTLS(t *testing.T) {
	plain, secure, home := servertest.PlainS3(t), servertest.S3(t), t.TempDir()
	exposed, requests := eavesdropper(t, httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: plain.Host}))
	encrypted := "https://" + strings.Replace(secure.Host, "127.0.0.1", servertest.OtherMachine, 1)
	must(t, os.WriteFile(home+"/config", []byte("[default]\nendpoint_url = "+exposed), 0o600))
	must(t, os.WriteFile(home+"/token", []byte("token-of-the-job"), 0o600))
	identity := "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY= AWS_WEB_IDENTITY_TOKEN_FILE=" + home + "/token"
	for name, row := range map[string]struct {
		query, env string
		want       error // ErrNotFound if the server has accepted the request
	}{
		"loopback":            {"endpoint=http://" + plain.Host, "", api.ErrNotFound},
		"https":               {"endpoint=" + encrypted, "", api.ErrNotFound},
		"unknown CA":          {"allow_plain_http=true&endpoint=" + encrypted, "AWS_CA_BUNDLE=", api.ErrTLS},
		"in the address":      {"endpoint=" + exposed, "", client.ErrPlainHTTP},
		"AWS_ENDPOINT_URL":    {"", "AWS_ENDPOINT_URL=" + exposed, client.ErrPlainHTTP},
		"AWS_ENDPOINT_URL_S3": {"", "AWS_ENDPOINT_URL_S3=" + exposed, client.ErrPlainHTTP},
		"in a profile":        {"", "AWS_CONFIG_FILE=" + home + "/config", client.ErrPlainHTTP},
		"STS":                 {"endpoint=" + encrypted, identity + " AWS_ENDPOINT_URL_STS=" + exposed, client.ErrPlainHTTP},
		"STS at any endpoint": {"endpoint=" + encrypted, identity + " AWS_ENDPOINT_URL=" + exposed, client.ErrPlainHTTP},
		"not allowed":         {"allow_plain_http=false&endpoint=" + exposed, "", client.ErrPlainHTTP},
		"allowed":             {"allow_plain_http=true", "AWS_ENDPOINT_URL=" + exposed, api.ErrNotFound},
	} {
		requests.Store(0)
		env := servertest.Server{Env: slices.Concat(secure.Env, strings.Fields(row.env))}
		c, err := s3.Open(t.Context(), "s3://states/key?"+row.query, env.Getenv)
		if err == nil {
			_, err = c.Get(t.Context())
			must(t, c.Close())
		}
		if sent := requests.Load() > 0; !errors.Is(err, row.want) || sent != (name == "allowed") {
			t.Errorf("%s: error = %v, want %v; sent unencrypted: %v", name, err, row.want, sent)
		}
	}
}

func TestRedirectsAreNotFollowed(t *testing.T) {
	exposed, requests := eavesdropper(t, http.NotFoundHandler())
	redirect := httptest.NewServer(http.RedirectHandler(exposed, http.StatusTemporaryRedirect))
	defer redirect.Close()
	token := t.TempDir() + "/token"
	must(t, os.WriteFile(token, []byte("token-of-the-job"), 0o600))
	for _, credentials := range []string{"AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b", "AWS_WEB_IDENTITY_TOKEN_FILE=" + token} {
		env := servertest.Server{Env: strings.Fields("AWS_REGION=us-east-1 AWS_ENDPOINT_URL=" + redirect.URL + " " + credentials)}
		c, err := s3.Open(t.Context(), "s3://states/key", env.Getenv)
		if err == nil {
			_, err = c.Get(t.Context())
			must(t, c.Close())
		}
		if n := requests.Swap(0); err == nil || errors.Is(err, api.ErrNotFound) || n > 0 {
			t.Errorf("%s: error = %v, and the target of the redirect had %d requests", credentials, err, n)
		}
	}
}
