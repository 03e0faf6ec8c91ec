// What network policies say, for the pods of one machine: decides about each new connection that the kernel asks for.
//
// The program that kube-network-policies ships also tells the kernel which to ask for, with a part of nftables that not every
// kernel has: here iptables does that (tests/packaging/kubernetes/cluster).
package main

import (
	"context"
	"flag"
	"log"
	"os/signal"
	"syscall"

	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/kube-network-policies/pkg/networkpolicy"
)

func main() {
	access := flag.String("kubeconfig", "", "who it is to Kubernetes")
	machine := flag.String("machine", "", "the name of its node")
	queue := flag.Int("queue", 100, "where the kernel asks (NFQUEUE)")
	flag.Parse()
	until, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()

	config, err := clientcmd.BuildConfigFromFlags("", *access)
	if err != nil {
		log.Fatal(err)
	}
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		log.Fatal(err)
	}
	known := informers.NewSharedInformerFactory(client, 0)
	policies, err := networkpolicy.NewController(client, known.Networking().V1().NetworkPolicies(), known.Core().V1().Namespaces(),
		known.Core().V1().Pods(), nil, nil, nil, nil,
		networkpolicy.Config{QueueID: *queue, NodeName: *machine})
	if err != nil {
		log.Fatal(err)
	}
	known.Start(until.Done())
	if err := policies.Run(until); err != nil {
		log.Fatal(err)
	}
}
