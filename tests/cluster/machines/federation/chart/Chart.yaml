apiVersion: v2
name: shop
description: One object of each sort that a hub has to place with care.
version: 1.0.0
