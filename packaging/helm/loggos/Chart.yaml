apiVersion: v2
name: loggos
description: A replicated log on Multi-Paxos and io_uring
version: 0.1.0
appVersion: 0.2.0
