"""The models, their cached queries, and the signal receivers that invalidate those."""

from django.contrib.auth.models import User
from django.db import models
from django.db.models.signals import post_save
from django.dispatch import receiver

import weft_mesh as weft
from apps.shops.instruments import count_run, traced
from weft_mesh.django import invalidate_on_commit

cache = weft.Cache("shop")


class Product(models.Model):
    name = models.CharField(max_length=100)
    category = models.CharField(max_length=100)
    price = models.IntegerField()


class Order(models.Model):
    user = models.ForeignKey(User, models.CASCADE, related_name="orders")
    total = models.IntegerField()
    created_at = models.DateTimeField(auto_now_add=True)


@cache.cached(key="user:{user_id}")
def user_by_id(user_id):
    count_run()
    return User.objects.filter(id=user_id).first()


@cache.cached(key="products:{category}", tags=["products"])
def products_in(category):
    count_run()
    return list(Product.objects.filter(category=category).order_by("id"))


@cache.cached(key="label:{product_id}:{language}", tags=["products"])
@traced
def label(request, product_id, language="en"):
    count_run()
    return f"{Product.objects.get(id=product_id).name} ({language})"


@cache.cached(key="rate:{currency}")
def exchange_rate(currency):
    count_run()
    return {"EUR": 2, "GBP": 3}[currency]


@receiver(post_save, sender=User)
def invalidate_user(instance, **_):
    invalidate_on_commit(user_by_id, user_id=instance.id)


@receiver(post_save, sender=Product)
def invalidate_products(**_):
    invalidate_on_commit(cache, tag="products")
