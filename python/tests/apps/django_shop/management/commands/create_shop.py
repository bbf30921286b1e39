from django.contrib.auth.models import User
from django.core.management import BaseCommand, call_command

from apps.django_shop.models import Product


class Command(BaseCommand):
    help = "Creates the tables and their first rows."

    def handle(self, **_):
        call_command("migrate", run_syncdb=True, verbosity=0)
        for name in ("Ada", "Bob"):
            User.objects.create_user(name.lower(), password="secret", first_name=name)
        Product.objects.create(name="Sencha", category="tea", price=70)
        Product.objects.create(name="Assam", category="tea", price=50)
