from collections import Counter

from django.core.management import BaseCommand
from django.db import transaction

import weft_mesh as weft
from apps.django_shop.models import Order, user_by_id


class Command(BaseCommand):
    help = "Counts the first 100 orders by customer, in a transaction that precedes the join."

    @transaction.atomic
    def handle(self, **_):
        orders = list(Order.objects.order_by("id")[:100])
        weft.ready()
        print(dict(Counter(user_by_id(order.user_id).first_name for order in orders)))
