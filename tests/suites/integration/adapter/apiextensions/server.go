// Package testing replaces k8s.io/apiextensions-apiserver/pkg/cmd/server/testing.
//
// Upstream starts a server that has only custom resources. Here a whole API server takes its place.
package testing

import (
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	extensions "k8s.io/apiextensions-apiserver/pkg/apiserver"
	"k8s.io/apiextensions-apiserver/pkg/cmd/server/options"
	upstream "k8s.io/apiextensions-apiserver/pkg/cmd/server/testing"
	"k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	generic "k8s.io/apiserver/pkg/server"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/util/compatibility"
	"k8s.io/client-go/kubernetes"

	"programs/adapter/servers"
)

type (
	Logger     = testing.TB
	TestServer = upstream.TestServer
)

func StartTestServer(t Logger, _ *upstream.TestServerInstanceOptions, words []string, _ *storagebackend.Config) (TestServer, error) {
	var prefix string
	var flags []string
	for _, flag := range servers.JoinValues(words) {
		switch name, value, _ := strings.Cut(flag, "="); name {
		case "--etcd-prefix":
			prefix = value
		case "--etcd-servers":
			// The prefix chooses the store.
		case "--kubeconfig", "--authentication-kubeconfig", "--authentication-skip-lookup",
			"--authorization-kubeconfig", "--disable-admission-plugins":
			// These only let upstream's server run without a kube-apiserver.
		default:
			flags = append(flags, flag)
		}
	}

	server, err := servers.Start(t, prefix, flags)
	if err != nil {
		return TestServer{}, err
	}
	client, err := kubernetes.NewForConfig(server.Config)
	if err != nil {
		return TestServer{}, err
	}
	server.Config.Wrap(func(next http.RoundTripper) http.RoundTripper {
		return &namespaceCreator{client: client, next: next}
	})

	// Tests read this variable, the options and the configuration only to find the store.
	if err := os.Setenv("KUBE_INTEGRATION_ETCD_URL", server.StoreURL); err != nil {
		return TestServer{}, err
	}
	serverOptions := options.NewCustomResourceDefinitionsServerOptions(io.Discard, io.Discard)
	etcd := serverOptions.RecommendedOptions.Etcd
	etcd.StorageConfig.Prefix = servers.Prefix
	etcd.StorageConfig.Transport.ServerList = []string{server.StoreURL}
	config := extensions.Config{GenericConfig: generic.NewRecommendedConfig(extensions.Codecs)}
	config.GenericConfig.RESTOptionsGetter = options.NewCRDRESTOptionsGetter(*etcd, nil, nil)
	config.GenericConfig.ExternalAddress = strings.TrimPrefix(server.Config.Host, "https://")
	config.GenericConfig.EffectiveVersion = compatibility.DefaultBuildEffectiveVersion()

	return TestServer{
		ClientConfig:    server.Config,
		TearDownFn:      server.Stop,
		ServerOpts:      serverOptions,
		CompletedConfig: config.Complete(),
	}, nil
}

var namespacedPath = regexp.MustCompile(`^/apis/[^/]+/[^/]+/namespaces/([^/]+)/`)

// namespaceCreator creates a namespace before the first request in it. The tests create none,
// because upstream's server has no Namespace objects.
type namespaceCreator struct {
	client  kubernetes.Interface
	next    http.RoundTripper
	created sync.Map
}

func (c *namespaceCreator) RoundTrip(request *http.Request) (*http.Response, error) {
	match := namespacedPath.FindStringSubmatch(request.URL.Path)
	if match == nil {
		return c.next.RoundTrip(request)
	}

	name := match[1]
	if _, exists := c.created.Load(name); !exists {
		namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}
		_, err := c.client.CoreV1().Namespaces().Create(request.Context(), namespace, metav1.CreateOptions{})
		if err != nil && !errors.IsAlreadyExists(err) {
			return nil, err
		}
		c.created.Store(name, true)
	}
	return c.next.RoundTrip(request)
}
