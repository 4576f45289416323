// Starts one of cert-manager's four components, named by the first argument. Its Go module holds
// the components but not their main packages. Only the webhook reads the chart's flags; the others
// have the values of a default installation.
package main

import (
	"context"
	"os"
	"time"

	"github.com/cert-manager/cert-manager/internal/webhook"
	certmanager "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	"github.com/cert-manager/cert-manager/pkg/controller"
	"github.com/cert-manager/cert-manager/pkg/controller/cainjector"
	"github.com/cert-manager/cert-manager/pkg/logs"
	"github.com/cert-manager/cert-manager/pkg/util/cmapichecker"
	"github.com/cert-manager/cert-manager/pkg/webhook/options"
	"github.com/spf13/pflag"
	apiextensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes/scheme"
	apiregistration "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/healthz"
	"sigs.k8s.io/controller-runtime/pkg/manager"

	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/approver"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/ca"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/selfsigned"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/issuing"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/keymanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/readiness"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/requestmanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/revisionmanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/trigger"
	_ "github.com/cert-manager/cert-manager/pkg/controller/clusterissuers"
	_ "github.com/cert-manager/cert-manager/pkg/controller/issuers"
	_ "github.com/cert-manager/cert-manager/pkg/issuer/ca"
	_ "github.com/cert-manager/cert-manager/pkg/issuer/selfsigned"
)

func main() {
	ctrl.SetLogger(logs.Log)
	components := map[string]func(context.Context) error{
		"controller": runControllers, "cainjector": runInjector, "webhook": runWebhook, "startupapicheck": checkAPI,
	}
	runtime.Must(components[os.Args[1]](ctrl.SetupSignalHandler()))
}

func must[T any](value T, err error) T {
	runtime.Must(err)
	return value
}

// A manager that starts what is added to it once it holds the lease.
func elected(lease string) ctrl.Manager {
	config := ctrl.GetConfigOrDie()
	config.UserAgent = "cert-manager" // the injector takes its field manager from this
	mgr := must(ctrl.NewManager(config, ctrl.Options{
		LeaderElection: true, LeaderElectionNamespace: "kube-system", LeaderElectionID: lease,
		HealthProbeBindAddress: ":9403", LivenessEndpointName: "/livez",
	}))
	runtime.Must(mgr.AddHealthzCheck("ping", healthz.Ping))
	return mgr
}

func runControllers(ctx context.Context) error {
	var config controller.ContextOptions
	config.ClusterResourceNamespace = os.Getenv("POD_NAMESPACE")
	config.KubernetesAPIQPS, config.KubernetesAPIBurst = 20, 50
	config.CertificateRequestMinimumBackoffDuration = time.Hour
	config.CertificateRequestMaximumBackoffDuration = 32 * time.Hour
	factory := must(controller.NewContextFactory(ctx, config))
	mgr := elected("cert-manager-controller")
	for _, construct := range controller.Known() {
		one := must(construct(factory))
		runtime.Must(mgr.Add(manager.RunnableFunc(func(ctx context.Context) error { return one.Run(5, ctx) })))
	}
	shared := must(factory.Build())
	shared.SharedInformerFactory.Start(ctx.Done())
	shared.KubeSharedInformerFactory.Start(ctx.Done())
	return mgr.Start(ctx)
}

func runInjector(ctx context.Context) error {
	runtime.Must(certmanager.AddToScheme(scheme.Scheme))
	runtime.Must(apiextensions.AddToScheme(scheme.Scheme))
	runtime.Must(apiregistration.AddToScheme(scheme.Scheme))
	mgr := elected("cert-manager-cainjector-leader-election")
	runtime.Must(cainjector.RegisterAllInjectors(ctx, mgr, cainjector.SetupOptions{
		EnableCertificatesDataSource: true,
		EnabledReconcilersFor: map[string]bool{
			cainjector.MutatingWebhookConfigurationName:   true,
			cainjector.ValidatingWebhookConfigurationName: true,
			cainjector.APIServiceName:                     true,
			cainjector.CustomResourceDefinitionName:       true,
		},
	}))
	return mgr.Start(ctx)
}

func runWebhook(ctx context.Context) error {
	config := must(options.NewWebhookConfiguration())
	options.AddConfigFlags(pflag.CommandLine, config)
	pflag.Parse()
	return must(webhook.NewCertManagerWebhookServer(logs.Log, *config)).Run(ctx)
}

func checkAPI(ctx context.Context) error {
	checker := must(cmapichecker.New(ctrl.GetConfigOrDie(), os.Getenv("POD_NAMESPACE")))
	return wait.PollUntilContextTimeout(ctx, 5*time.Second, time.Minute, true, func(ctx context.Context) (bool, error) {
		err := checker.Check(ctx)
		logs.Log.Info("checked the API", "error", err)
		return err == nil, nil
	})
}
