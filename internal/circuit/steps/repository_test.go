package steps

import (
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
)

func TestLoginOfARepositoryIsNeverShown(t *testing.T) {
	args := Values{"name": "a", "key": "-----BEGIN PGP PUBLIC KEY BLOCK-----"}
	for _, url := range []string{"http://ada:hunter2@h/", "https://hunter2@h", "ftp://ada:hunter2@h/", "http://ada:hunter2/x@h/", "http://ada:hunter2 @h/"} {
		args["url"] = url
		if errs := repositoryType().Check(args); errs == nil || strings.Contains(errs.Error(), "hunter2") {
			t.Errorf("%s: %v", url, errs)
		}
	}
	args["url"] = "https://${region}.example.org/@team/$releasever"
	if errs := repositoryType().Check(args); errs != nil {
		t.Error(errs)
	}
	// Somebody has added a login on the host.
	for manager, text := range map[string]string{"apt": "URIs: http://ada:hunter2@h/", "dnf": "baseurl=http://hunter2@h/\nproxy=http://a:b@hunter2@p\nproxy_password = hunter2"} {
		r := parseRepository(repositoryType().New(args), manager+"\nf "+base64.StdEncoding.EncodeToString([]byte(text))+"\n-")
		if !r.Exists || strings.Contains(fmt.Sprint(r), "hunter2") {
			t.Errorf("%s: %+v", manager, r)
		}
	}
}
